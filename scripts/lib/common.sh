# shellcheck shell=bash
# Shared by the shell scripts. `make demo` uses it, so it stays within bash 3.2, the version that macOS has.

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# Everything that the scripts install goes below this folder.
home="$root/.servers"

say() {
    echo "${0##*/}: $*" >&2
}

fail() {
    say "$@"
    exit 1
}

have() {
    command -v "$1" >/dev/null 2>&1
}

# need <program> <how to get it>
need() {
    have "$1" || fail "$1 is missing: $2"
}

need_pip() {
    need python3 "install Python 3.15 or later, with pip"
    python3 -c 'import sys; sys.exit(sys.version_info < (3, 15))' || fail "$(python3 -V) is too old: install 3.15 or later"
    python3 -c 'import pip' 2>/dev/null || fail "pip is missing: install it for python3 (Debian: python3-pip)"
}

is_root() {
    [ "$(id -u)" -eq 0 ]
}

# apt_install <package>...: installs system packages if the caller is root, and otherwise names them and fails.
apt_install() {
    if ! is_root || ! have apt-get; then
        say "install these system packages: $*"
        return 1
    fi
    say "installing $* with apt-get"
    apt-get update -qq || say "apt-get update failed; trying with the package lists that are there"
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >/dev/null
}

install_buildah() {
    have buildah || apt_install buildah
}

# Sets `work` to a folder that is removed on exit. Installers fill it and then rename the result into place, so an
# interrupted run leaves nothing half installed.
make_work_folder() {
    mkdir -p "$home"
    work=$(mktemp -d "$home/install.XXXXXX")
    trap 'rm -rf "$work"' EXIT
}

# pip_install <folder> <arguments of pip install>: writes nothing outside the folder, whatever pip's configuration says.
pip_install() {
    PIP_ROOT_USER_ACTION=ignore PIP_USER=0 PIP_REQUIRE_VIRTUALENV=0 python3 -m pip install \
        --quiet --disable-pip-version-check --no-input --no-cache-dir --no-deps --target "$@" >&2
}

# Creates the environment $work/conda with the given packages.
create_environment() {
    say "installing $* from conda-forge into .servers"
    # micromamba always writes to ~/.conda and ~/.mamba, so it gets a temporary home with the user's settings (proxy,
    # certificates). A user's own MAMBA_ROOT_PREFIX keeps serving as the cache.
    local settings
    mkdir -p "${work:?}/home"
    for settings in .condarc .mambarc .netrc .config; do
        [ ! -e "$HOME/$settings" ] || ln -sfn "$HOME/$settings" "$work/home/$settings"
    done
    HOME="$work/home" XDG_CACHE_HOME="$work/cache" MAMBA_ROOT_PREFIX=${MAMBA_ROOT_PREFIX:-$work/mamba} \
        micromamba create --quiet --yes --prefix "$work/conda" --override-channels --channel conda-forge "$@" >&2
}

# Prints the folder of the programs that `build_dist_programs` builds.
dist_programs() {
    realpath -m "${CARGO_TARGET_DIR:-$root/target}/lto/dist"
}

# Builds rhio and rhio-client with the `dist` profile. Cargo's usual folder for it, target/dist, holds the packages.
build_dist_programs() {
    "${CARGO:-cargo}" build --profile dist --locked --target-dir "$(dirname "$(dist_programs)")" --package rhio --package rhio-client
}

# export_commit <commit> <folder>: extracts a commit's files. They get the current time, because cargo compares times.
export_commit() {
    need git "install it; released versions come from the history"
    if ! git -C "$root" cat-file -e "$1^{commit}" 2>/dev/null; then
        if [ "$(git -C "$root" rev-parse --is-shallow-repository 2>/dev/null)" = true ]; then
            fail "this shallow clone lacks the released commit $1: run 'git fetch --unshallow'"
        fi
        fail "the released commit $1 is missing: run this in a git clone with the full history"
    fi
    mkdir -p "$2"
    git -C "$root" archive "$1" | tar -x -m -C "$2"
}

# cargo_install <crate> <version> [<option>...]: builds a tool, unoptimised, as .servers/<crate>-<version>/bin/<crate>.
cargo_install() {
    say "building $1 $2 into .servers"
    make_work_folder
    # The wrapper and the flags of rhio's build are not meant for it.
    env -u RUSTC_WORKSPACE_WRAPPER -u RUSTFLAGS CARGO_PROFILE_DEV_DEBUG=0 timeout --foreground 7200 \
        "${CARGO:-cargo}" install "$1" --version "=$2" "${@:3}" --locked --quiet --debug \
        --config 'profile.dev.package."*".opt-level=0' --root "$work/root" --target-dir "$work/target" >&2 || return
    rm -rf "${home:?}/$1-$2"
    mv "$work/root" "$home/$1-$2"
    rm -rf "$work"
}
