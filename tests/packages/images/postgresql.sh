# Image: library/postgres:15
debian postgresql-15
account postgres 999 /var/lib/postgresql
path=/usr/lib/postgresql/15/bin:$path
finish
