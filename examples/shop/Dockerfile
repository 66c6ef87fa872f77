# ./prepare packs the archives from this machine's Debian packages, so that no registry is needed.
FROM scratch AS base
ADD packed/base.tar /
RUN ["/usr/bin/busybox", "--install", "-s", "/usr/bin"]
RUN mkdir -p /etc /var/lib && mkdir -m 1777 /tmp \
    && printf 'root:x:0:0::/:/bin/sh\napp:x:1000:1000::/tmp:/bin/sh\n' >/etc/passwd \
    && printf 'root:x:0:\napp:x:1000:\n' >/etc/group

FROM base AS postgres
ADD packed/postgres.tar /
# A new volume gets the owner of its directory in the image.
RUN ln -s /usr/lib/postgresql/*/bin/* /usr/bin/ \
    && mkdir /var/lib/postgresql /var/backups && chown app:app /var/lib/postgresql /var/backups
COPY db/ /usr/local/bin/
USER app
ENV PGDATA=/var/lib/postgresql/data
EXPOSE 5432
# After SIGTERM, PostgreSQL would wait until its clients disconnect.
STOPSIGNAL SIGINT
CMD ["start-postgres"]

FROM base AS redis
ADD packed/redis.tar /
USER app
EXPOSE 6379
CMD ["redis-server", "--protected-mode", "no", "--save", "", "--maxmemory", "64mb", "--maxmemory-policy", "allkeys-lru"]

FROM base AS web
ADD packed/python.tar /
# psycopg finds libpq in the linker's cache.
RUN ["/sbin/ldconfig"]
COPY web/ /app/
WORKDIR /app
USER app
EXPOSE 8000
# Idle connections stay open for long: a POST fails if the server closes one just as the proxy reuses it.
CMD ["python3", "-m", "gunicorn", "--bind", ":8000", "--threads", "8", "--keep-alive", "3600", "app:app"]
