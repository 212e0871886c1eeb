# Image: library/mariadb:10.11
debian mariadb-server,sqlite3
account mysql 999 /var/lib/mysql /run/mysqld
finish
