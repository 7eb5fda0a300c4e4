# Runs and times the steps of `.ci/run`, which sources this file.

rows=()
part=
running=
ahead=
scratch=$(mktemp -d)

# Sets `cpu` to the processor seconds that all ended child processes have used. In a subshell, `times` would start from zero.
read_cpu() {
    times >"$scratch/times"
    cpu=$(awk -F '[ms ]+' 'NR == 2 { printf "%d", 60 * ($1 + $3) + $2 + $4 }' "$scratch/times")
}

# A shell that has replaced another process inherits its times.
read_cpu
first_cpu=$cpu

add_row() {
    read_cpu
    rows+=("$(printf '%7d %7d  %-16s %.100s' $((SECONDS - step_begun)) $((cpu - step_cpu)) "$part" "$1")")
}

# Runs a command, and notes its times.
step() {
    printf '\n== %s\n' "$*"
    read_cpu
    running=$*
    step_begun=$SECONDS
    step_cpu=$cpu
    "$@"
    add_row "$running"
    running=
    printf '== done in %d s, %d s in all\n' $((SECONDS - step_begun)) "$SECONDS"
}

# Runs a build in the background, with only the processor time that the steps leave over. A later step must repeat the
# command, to show any error. Steps in the same target folder wait for cargo's lock. The table adds the CPU time to the step
# in which the build ends.
work_ahead() {
    # Gives the build a process group of its own, so that the run can end it whole.
    set -m
    (chrt --idle --pid 0 "$BASHPID" && "$@") </dev/null >/dev/null 2>&1 &
    ahead=$!
    set +m
}

stop_work_ahead() {
    if [ -n "$(jobs -rp)" ]; then kill -- "-$ahead" || true; fi
}

# A run ends with this table, also after a failure.
print_times() {
    [ -z "$running" ] || add_row "FAILED: $running"
    read_cpu
    printf '\n%7s %7s  %-16s %s\n' seconds 'CPU s' part step
    printf '%s\n' "${rows[@]}"
    printf '%7d %7d  in all\n' "$SECONDS" $((cpu - first_cpu))
    [ -z "$running" ] || echo "Check your fix with \`.ci/run $part\`."
    rm -rf "$scratch"
}
trap 'stop_work_ahead; print_times' EXIT

# Runs `cargo test` with the caller's `flags`, and repeats the failures at the end. They would otherwise lie among thousands of lines.
tests() {
    local log=$scratch/tests
    if ! timeout 40m cargo test "${flags[@]}" --no-fail-fast "$@" | tee "$log"; then
        grep --text --after-context 4 'panicked at' "$log" | cut -c 1-600 | tail -n 40 || true
        return 1
    fi
    # For cargo, a filter that matches no test is a success.
    grep --text --quiet '^test result: ok\. [1-9]' "$log" || { echo "no test has run" >&2 && return 1; }
}

is_installed() {
    case $1 in
        python3-pip) python3 -m pip --version ;;
        default-jdk-headless) command -v javac ;;
        lib*-java) dpkg --status "$1" | grep --quiet 'ok installed' ;;
        iproute2) command -v tc ;;
        g++) command -v c++ ;;
        gcc-mingw-w64-*) command -v x86_64-w64-mingw32-gcc ;;
        wine64) [ -x /usr/lib/wine/wine64 ] ;;
        nginx | pgbouncer) [ -x "/usr/sbin/$1" ] ;;
        postgresql) compgen -G '/usr/lib/postgresql/*/bin/postgres' ;;
        *) command -v "$1" ;;
    esac >/dev/null 2>&1
}

# Installs those of these Debian packages whose programs are missing.
install_packages() {
    local package missing=()
    for package; do is_installed "$package" || missing+=("$package"); done
    [ ${#missing[@]} -gt 0 ] || return 0
    apt-get update >/dev/null
    DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends "${missing[@]}" >/dev/null
}
