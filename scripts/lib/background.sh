# shellcheck shell=bash
# Runs jobs in the background, one at a time and at the lowest priority.
#
# The caller sets `scratch` to a temporary folder, and calls stop_background on exit. A job that uses `timeout` passes
# --foreground, or its command would leave the process group and outlive the caller.

background_group=

# start_background <function>...
start_background() {
    mkfifo "${scratch:?}/results"
    # Job control gives the jobs a process group of their own.
    set -m
    run_jobs "$@" </dev/null >"$scratch/results" &
    background_group=$!
    set +m
    exec {background_results}<"$scratch/results"
}

# Prints a line with each job's name and exit status.
run_jobs() {
    local job code pid=$BASHPID
    renice -n 19 -p "$pid" >/dev/null
    for job in "$@"; do
        code=0
        ("$job") >"$scratch/$job.log" 2>&1 || code=$?
        echo "$job $code"
    done
}

# Waits for the next job and returns its status. Prints its output if it has failed.
await_background() {
    local job code
    read -r -u "$background_results" job code || return
    [ "$code" -eq 0 ] || cat "$scratch/$job.log" >&2
    return "$code"
}

stop_background() {
    [ -z "$background_group" ] || kill -- "-$background_group" 2>/dev/null || true
}
