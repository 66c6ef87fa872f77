"""Instructions of this program and of the latest release."""
