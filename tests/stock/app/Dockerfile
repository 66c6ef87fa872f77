FROM stock/base
COPY version /version
CMD ["sh", "-c", "! grep broken /version && exec httpd -f -p 0.0.0.0:80 -h /www"]
