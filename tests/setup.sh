# shellcheck shell=bash
# Functions that install what the tests and examples need. Sourcing this file only defines them, and they return quickly
# if nothing is missing. They can install packages only on Debian and Ubuntu. On other systems, they print what to
# install.

# Prints a progress message with the time since the script started, as minutes:seconds.
say() { printf '==> %d:%02d %s\n' $((SECONDS / 60)) $((SECONDS % 60)) "$*"; }

fail() {
    printf 'error: %s\n' "$*" >&2
    exit 1
}

has() { command -v "$1" >/dev/null 2>&1; }

# Prints the path of the program $1. Also searches the sbin folders, which only root has in its PATH.
server_program() { PATH="$PATH:/usr/sbin:/usr/local/sbin" command -v "$1"; }

# Fails unless the compiler has at least the `rust-version` of Cargo.toml.
need_rust() {
    local required installed
    has cargo || PATH=${CARGO_HOME:-~/.cargo}/bin:$PATH
    has cargo || fail "there is no \`cargo\`: install Rust first, best with rustup"
    required=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
    installed=$("${RUSTC:-rustc}" --version | cut -d' ' -f2)
    printf '%s\n' "$required" "$installed" | sort -C -t. -k1,1n -k2,2n ||
        fail "this project needs Rust $required or newer, but you have $installed: run \`rustup update stable\` and \`rustup default stable\`"
}

# Installs rustfmt and clippy, which rustup's minimal profile lacks.
need_rust_components() {
    local component missing=()
    for component in fmt clippy; do
        cargo "$component" --version >/dev/null 2>&1 || missing+=("${component/#fmt/rustfmt}")
    done
    [ ${#missing[@]} -gt 0 ] || return 0
    has rustup || fail "cargo has no ${missing[*]}: install them"
    say "adding to Rust: ${missing[*]}"
    rustup component add "${missing[@]}"
}

need_client_library() {
    local missing=()
    can_link || missing+=(gcc libc6-dev)
    if ! has_client_library >/dev/null; then
        has pkg-config || missing+=(pkg-config)
        missing+=(libmariadb-dev)
    fi
    install_packages "a C linker and the client library (libmariadb or libmysqlclient, found by pkg-config)" "${missing[@]}"
    say "client library: $(has_client_library)"
}

# Installs the tools that build libmysqlclient from the source code in mysqlclient-sys.
need_bundled_client_library() {
    local missing=()
    has cmake || missing+=(cmake)
    has c++ || missing+=(g++)
    pkg-config --exists openssl || missing+=(libssl-dev)
    install_packages "what builds libmysqlclient (CMake, a C++ compiler, OpenSSL)" "${missing[@]}"
}

can_link() { echo 'int main(void) { return 0; }' | cc -x c -o /dev/null - >/dev/null 2>&1; }

# Prints a description of the installed client library, and fails if there is none.
has_client_library() {
    local name
    for name in mysqlclient libmariadb; do
        pkg-config --exists "$name" 2>/dev/null && echo "$name $(pkg-config --modversion "$name")" && return
    done
    if [ -n "${MYSQLCLIENT_LIB_DIR:-}" ]; then
        echo "$MYSQLCLIENT_LIB_DIR"
    else
        mysql_config --libs 2>/dev/null
    fi
}

# Installs MariaDB from its core packages, because they don't start a service.
need_mariadb() {
    local missing=()
    server_program mariadbd >/dev/null && server_program mariadb-install-db >/dev/null || missing+=(mariadb-server-core)
    server_program my_print_defaults >/dev/null || missing+=(mariadb-client-core)
    install_packages "a MariaDB server (mariadbd, mariadb-install-db, my_print_defaults)" "${missing[@]}"
    say "MariaDB server: $(server_program mariadbd)"
}

# Fetches MariaDB's plugins and Galera, which the core package lacks. Installing the full package would start a service,
# so the packages are only unpacked into the target folder.
need_mariadb_extras() {
    local target
    [ ! -e /usr/lib/mysql/plugin/metadata_lock_info.so ] || [ ! -e /usr/lib/galera/libgalera_smm.so ] || return 0
    target=$(target_folder)/mariadb-extras || return 1
    if [ ! -e "$target" ]; then
        say "fetching MariaDB's plugins and Galera into $target"
        fetch_mariadb_extras "$target" || fail "missing: MariaDB's plugins and Galera. Install mariadb-server and galera-4"
    fi
}

# Downloads MariaDB's plugins and Galera, and unpacks them into the folder $1. The body is a subshell, so that its EXIT
# trap removes the temporary files.
fetch_mariadb_extras() (
    target=$1
    has apt-get && mkdir -p "$(dirname "$target")" && work=$(mktemp -d "$target.XXXXXX") && cd "$work" || exit 1
    trap 'rm -rf "$work"' EXIT
    update_package_lists
    # A plugin should match the server's exact version. If the mirror no longer offers that version, fall back to the
    # newest.
    version=$(dpkg-query -W -f='${Version}' mariadb-server-core) || exit 1
    download=(apt-get -qq -o APT::Sandbox::User=root download galera-4)
    "${download[@]}" "mariadb-server=$version" || "${download[@]}" mariadb-server || exit 1
    for deb in *.deb; do
        dpkg-deb -x "$deb" tree || exit 1
    done
    rm -rf tree/usr/{bin,sbin,share}
    mv -T tree "$target" || [ -e "$target" ]
)

# Fetches MySQL unless it is installed. Debian stable has no MySQL package, and one could not be installed beside
# MariaDB, so it is unpacked into the target folder.
need_mysql() {
    local target
    ! installed_mysql || return 0
    target=$(target_folder)/mysql-server || return 1
    if [ ! -e "$target/usr/sbin/mysqld" ]; then
        say "fetching a MySQL server into $target"
        fetch_mysql "$target" || return 1
    fi
    say "MySQL server: $target/usr/sbin/mysqld"
}

# Succeeds if the system has a `mysqld` that is really MySQL. MariaDB also installs a program of that name.
installed_mysql() {
    local mysqld version
    mysqld=$(server_program mysqld) && version=$("$mysqld" --no-defaults --version 2>/dev/null) || return 1
    [[ $version != *MariaDB* ]] && say "MySQL server: $mysqld"
}

# Fetches the server release $1, named as in TEST_SERVER, such as mysql-8.0.
need_release() { "need_${1%-*}_release" "$1"; }

# Fetches the older MySQL release $1 from conda-forge.
need_mysql_release() {
    local target package
    target=$(target_folder)/$1 || return 1
    case $1 in
        mysql-5.7) package=mysql=5.7.20 ;;
        mysql-8.0) package=mysql-server=8.0.33 ;;
        mysql-8.4) package=mysql-server=8.4.2 ;;
        *) fail "no package is known for $1" ;;
    esac
    has micromamba || [ -e "$target/bin/mysqld" ] || say "$1 needs micromamba"
    [ -e "$target/bin/mysqld" ] || from_conda "$target" "$package" || return 1
    say "MySQL server: $target/bin/mysqld"
}

# Installs the package $2 into the folder $1.
from_conda() { has micromamba && micromamba create --quiet --yes --prefix "$1" --override-channels --channel conda-forge "$2"; }

# Puts the program $1 on PATH, and installs it if necessary. If its crate has another name, pass the arguments for
# `cargo install` after $1. Building a tool takes minutes, so it is kept in the user's cache, which all clones share.
need_tool() {
    local folder=${XDG_CACHE_HOME:-~/.cache}/diesel-named-lock/$1
    PATH=$folder/bin:$PATH
    ! has "$1" || return 0
    say "installing $1 into $folder"
    if [ $# -gt 1 ]; then shift; elif from_conda "$folder" "$1" >/dev/null 2>&1; then return; fi
    CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0 cargo install --quiet --debug --locked --root "$folder" "${@/#typos/typos-cli}"
}

# Fetches the MariaDB release $1 (`mariadb-10.5` or `mariadb-11.8`), and unpacks it into the target folder.
need_mariadb_release() {
    local target
    target=$(target_folder)/$1 || return 1
    if [ ! -e "$target/usr/sbin/mariadbd" ]; then
        say "fetching $1 into $target"
        fetch_mariadb_release "$1" "$target" || return 1
    fi
    say "MariaDB server: $target/usr/sbin/mariadbd"
}

# Prints a command prefix, one word per line, that runs a program with the client library of the MariaDB release $1. The
# prefix also uses the loader and the other libraries that were unpacked with that release.
with_client_library_of() {
    local folder
    folder=$(dirname "$(compgen -G "$(target_folder)/$1/usr/lib/*/libmariadb.so.3")") &&
        compgen -G "$folder/ld-linux*" && printf '%s\n' --library-path "$folder"
}

target_folder() { cargo metadata --offline --no-deps --format-version 1 | sed -E 's/.*"target_directory":"([^"]*)".*/\1/'; }

# Downloads MySQL with all its dependencies, including the C library, and unpacks it into the folder $1. The body is a
# subshell, as `prepare_download` requires.
fetch_mysql() (
    prepare_download "$1"
    package=$(newest_package mysql-server-core "${apt[@]}")
    if [ -z "$package" ]; then
        use_debian sid
        package=$(newest_package mysql-server-core "${apt[@]}")
        [ -n "$package" ] || fail "Debian's sid has no MySQL server at present"
    fi
    download "$package"
    unpack "$1"
)

# Downloads the MariaDB release $1 with its client library and dependencies, and unpacks it into the folder $2. The
# plugins are only in the full server package. That package is downloaded without its dependencies, because the tests
# don't need them (Perl and much else).
fetch_mariadb_release() (
    prepare_download "$2"
    case $1 in
        mariadb-10.5) use_debian bullseye ;;
        mariadb-11.8) use_debian trixie ;;
        *) fail "no Debian release is known to have $1" ;;
    esac
    package=$(newest_package mariadb-server-core "${apt[@]}")
    [ -n "$package" ] || fail "the mirror has no package for $1"
    download "$package" galera-4 libmariadb3
    (cd "$work/archives" && apt-get "${apt[@]}" download "${package/-core/}") || exit 1
    unpack "$2"
)

# Sets `work` to a temporary folder beside the folder $1, and `apt` to options that make apt-get download into `work`.
# The system's packages and package lists are not changed. Call this in a subshell, whose exit removes `work`.
prepare_download() {
    has apt-get || fail "without apt-get the server must come from you: put its programs on PATH"
    mkdir -p "$(dirname "$1")" && work=$(mktemp -d "$1.XXXXXX") || exit 1
    trap 'rm -rf "$work"' EXIT
    mkdir -p "$work"/{tree,lists/partial,archives/partial} && : >"$work/status" || exit 1
    # With an empty status file, apt considers nothing installed, so it downloads every dependency.
    apt=(-qq -o APT::Sandbox::User=root -o Debug::NoLocking=true -o APT::Install-Recommends=false
        -o Dir::State::status="$work/status" -o Dir::State::extended_states="$work/extended_states"
        -o Dir::Cache::archives="$work/archives" -o Dir::Cache::pkgcache= -o Dir::Cache::srcpkgcache=)
}

# Changes the options in `apt` so that Debian's suite $1 is the only source of packages.
use_debian() {
    debian_source "$1" >"$work/sources.list" || exit 1
    say "from $(grep -o '[^ ]* [a-z]* main' "$work/sources.list")"
    apt+=(-o Dir::Etc::SourceList="$work/sources.list" -o Dir::Etc::SourceParts=/dev/null
        -o Dir::Etc::Preferences=/dev/null -o Dir::Etc::PreferencesParts=/dev/null
        -o APT::Default-Release="$1" -o Dir::State::lists="$work/lists"
        # Accept expired package lists, so that a snapshot mirror works too. Signatures are still checked.
        -o Acquire::Check-Valid-Until=false)
    apt-get "${apt[@]}" update || exit 1
}

# Downloads the given packages and all their dependencies.
download() {
    say "downloading $* with all that is needed"
    apt-get "${apt[@]}" install --yes --download-only "$@" || exit 1
}

# Unpacks the downloaded packages into the folder $1. The folder gets that name only once it is complete.
unpack() {
    local deb
    say "unpacking $(du -sm "$work/archives" | cut -f1) MB of packages"
    for deb in "$work"/archives/*.deb; do
        dpkg-deb -x "$deb" "$work/tree" || exit 1
    done
    rm -rf "$work"/tree/usr/share/{doc,man,locale,perl,info} "$work"/tree/usr/lib/*/{perl,perl-base,gconv}
    # The rename fails if a concurrent run has already created the folder, which is fine.
    mv -T "$work/tree" "$1" || [ -e "$1/usr/sbin" ] || fail "something is in the way at $1"
}

# Prints the name of the package $1, or of its newest variant with a version suffix, such as $1-8.0. The other arguments
# are options for apt.
newest_package() {
    local name=$1
    shift
    apt-cache "$@" search --names-only "^$name(-[0-9.]+)?\$" | cut -d' ' -f1 | sort -V | tail -n 1
}

# Prints a sources.list line for Debian's suite $1, using the mirror that this machine is configured with.
debian_source() {
    local keys=/usr/share/keyrings/debian-archive-keyring.gpg mirror
    mirror=$(debian_mirror)
    if [ -z "$mirror" ]; then
        # apt can identify a Debian mirror only after it has downloaded the package lists.
        update_package_lists >&2
        mirror=$(debian_mirror)
    fi
    [ -n "$mirror" ] || fail "apt knows no Debian mirror: put the server's programs on PATH"
    [ -e "$keys" ] && keys="signed-by=$keys" || keys=
    echo "deb [arch=$(dpkg --print-architecture) target=Packages $keys] $mirror $1 main"
}

debian_mirror() {
    # shellcheck disable=SC2016 # apt fills it in
    apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 'Label: Debian' 'Component: main' |
        awk '!/^cdrom:/ && !found++'
}

# Installs the packages in the remaining arguments, if there are any. $1 describes them in error messages.
install_packages() {
    local what=$1
    shift
    [ $# -gt 0 ] || return 0
    has apt-get || fail "missing: $what. Without apt-get you must install it yourself; on Debian it would be: $*"
    update_package_lists
    say "installing $*"
    as_root apt-get -qq install --yes --no-install-recommends -o DPkg::Lock::Timeout=300 "$@" >/dev/null ||
        fail "missing: $what. apt-get can't install $*"
}

update_package_lists() {
    [ -z "${package_lists_updated:-}" ] || return 0
    say "updating the package lists"
    # Continue after an error, because the broken source may not be one that we need. If it is, the installation fails
    # later.
    as_root apt-get -qq update -o DPkg::Lock::Timeout=300 || say "some package lists can't be had; going on"
    package_lists_updated=yes
}

as_root() {
    if [ "$(id -u)" = 0 ]; then
        DEBIAN_FRONTEND=noninteractive "$@"
    elif has sudo; then
        sudo DEBIAN_FRONTEND=noninteractive "$@"
    else
        fail "this needs root, and there is no sudo: $*"
    fi
}

# Installs PyMySQLLock and sqlalchemy-dlock, the Python clients that compete with this crate for locks in the tests.
need_python_client() {
    local target
    target=$(target_folder)/interop || return 1
    has_venv || install_packages "Python with virtual environments" python3-venv
    need_python_packages "$target" tests/interop/requirements.txt
}

# The tests also compete for locks with clients in PHP and Ruby.
need_php_client() {
    php -m 2>/dev/null | grep -qx mysqli || install_packages "PHP with mysqli" php-cli php-mysql
}

need_ruby_client() {
    ruby -e 'require "mysql2"' 2>/dev/null || install_packages "Ruby with mysql2" ruby-mysql2
}

need_network_namespaces() {
    has ip || install_packages "the program ip" iproute2
    unshare -rn ip link add type veth
}

has_venv() { python3 -c 'import ensurepip' 2>/dev/null; }

# Installs the requirements file $2 into the virtual environment $1, unless that has already been done.
need_python_packages() {
    if ! cmp --quiet "$2" "$1/requirements.txt"; then
        say "installing Python packages into $1"
        python3 -m venv --clear "$1" && "$1/bin/python" -m pip install --quiet --requirement "$2" && cp "$2" "$1/requirements.txt"
    fi
}

# Fetches HAProxy and MySQL Router from Debian sid. Installing them would start services, so they are unpacked into a
# folder with their dependencies. The scripts `bin/haproxy` and `bin/mysqlrouter` in that folder run them with the
# unpacked loader and libraries.
need_proxies() {
    local target
    target=$(target_folder)/proxies || return 1
    if [ ! -e "$target" ]; then
        say "fetching HAProxy and MySQL Router into $target"
        fetch_proxies "$target" || fail "missing: HAProxy and MySQL Router, which can't be fetched here"
    fi
}

fetch_proxies() (
    prepare_download "$1"
    use_debian sid
    download haproxy mysql-router
    mkdir "$work/tree/bin"
    for program in sbin/haproxy bin/mysqlrouter; do
        wrap_unpacked "usr/$program" >"$work/tree/bin/${program#*/}" && chmod +x "$work/tree/bin/${program#*/}" || exit 1
    done
    unpack "$1"
)

# Prints a wrapper script that runs the unpacked program $1 with the unpacked loader. $1 is relative to the parent of
# the script's folder.
wrap_unpacked() {
    cat <<END_OF_SCRIPT
#!/bin/sh
root=\$(dirname "\$0")/..
for loader in "\$root"/usr/lib/*/ld-linux*; do :; done
exec "\$loader" --library-path "\${loader%/*}:\$root/usr/lib/mysql-router" "\$root/$1" "\$@"
END_OF_SCRIPT
}

# Prints the first code block of the Markdown file $1 that contains the text $2.
block() {
    awk -v text="$2" '
        /^```/ { if (inside && index(code, text)) { printf "%s", code; found = 1; exit } inside = !inside; code = ""; next }
        { code = code $0 "\n" }
        END { exit !found }' "${CLONE:-.}/$1"
}

# Runs the documentation's commands from standard input, but makes `cargo add` and `cargo install` take this crate from
# the source given in the arguments. This works whether the documentation names a git repository (before the crate's
# first publication) or no source (after it).
with_crate_from() {
    # shellcheck disable=SC2016 # The variable is text of the pages.
    sed -E -e 's/ --git "\$REPO"//' -e 's/^cargo (add|install) diesel-named-lock/& "$@"/' | bash -es -- "$@"
}

# Adds this crate to the application in the current folder, as the README and the guide on migrations say.
add_with_migrations() {
    block README.md 'cargo add' | with_crate_from "$@" && block docs/migrations.md 'cargo add' | bash -e
}

# Starts the server $1, and sets `url` to its TCP URL. The server stops when its standard input is closed, which happens
# when the calling subshell exits.
start_server() {
    coproc "$target/debug/test-server" "$1"
    for _ in 1 2 3; do read -r url <&"${COPROC[0]}"; done
}
