"""Clusters of many real agents, most of them with a stand-in for their Engine."""
