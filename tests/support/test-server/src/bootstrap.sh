# Initializes a MariaDB data folder. `mariadb-install-db` does the same, but only with programs that run on the system's
# own libraries.
#
# $1 is the folder with MariaDB's SQL files, and $2 is the data folder. The other arguments are the server's command
# line.
share=$1
mkdir "$2" || exit
shift 2
{
    # With --bootstrap, each statement must be on its own line.
    printf '%s;\n' 'CREATE DATABASE mysql' 'USE mysql' 'SET @auth_root_socket = NULL'
    # The file names begin with `mysql` before MariaDB 11, hence the wildcard. MariaDB 10.5 has no `sys` schema.
    for part in m*_system_tables m*_performance_tables m*_system_tables_data maria_add_gis_sp_bootstrap m*_sys_schema; do
        for file in "$share"/$part.sql; do
            [ ! -e "$file" ] || cat "$file"
        done
    done
} | "$@" --bootstrap --max-allowed-packet=8M
