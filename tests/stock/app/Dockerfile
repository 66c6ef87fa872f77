FROM scratch AS base
COPY busybox /bin/busybox
RUN ["/bin/busybox", "--install", "-s", "/bin"]
COPY whoami /www/cgi-bin/whoami
CMD ["httpd", "-f", "-p", "0.0.0.0:80", "-h", "/www"]

FROM base AS web
COPY version /version
CMD ["sh", "-c", "! grep broken /version && exec httpd -f -p 0.0.0.0:80 -h /www"]
