FROM wharfie
COPY compose.yaml /kiosk/
CMD ["-f", "/kiosk/compose.yaml", "up", "-d"]
