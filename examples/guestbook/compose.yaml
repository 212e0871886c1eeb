services:
  web:
    image: nginx:1.27
    ports: ["10080:80"]
    volumes: ["./nginx.conf:/etc/nginx/conf.d/default.conf:ro"]
    depends_on: [app]
    restart: always
  app:
    image: python:3.13-slim
    command: python3 /srv/app.py
    volumes: ["./app.py:/srv/app.py:ro"]
    depends_on:
      db: {condition: service_healthy}
      cache: {condition: service_started}
    restart: always
  db:
    image: postgres:17
    # Only the project's own services can reach it.
    environment: {POSTGRES_HOST_AUTH_METHOD: trust}
    volumes: ["rows:/var/lib/postgresql/data"]
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 2s, start_period: 60s}
    restart: always
  cache:
    image: redis:7.2
    command: redis-server --protected-mode no --save ""
    restart: always
volumes:
  rows:
