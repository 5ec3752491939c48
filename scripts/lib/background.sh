# shellcheck shell=bash
# Runs jobs in the background, one at a time and at a lower priority.
#
# The caller sets `scratch` to a temporary folder, and calls stop_background on exit. A job that uses `timeout` passes
# --foreground, or its command would leave the process group and outlive the caller.

background_group=
# Seconds to wait for one job.
background_timeout=7200

# start_background <niceness> <function>...
start_background() {
    mkfifo "${scratch:?}/results"
    # Job control gives the jobs a process group of their own.
    set -m
    run_jobs "$@" </dev/null >"$scratch/results" &
    background_group=$!
    set +m
    exec {background_results}<"$scratch/results"
}

# Prints a line with each job's name when it starts, and one with its exit status when it ends.
run_jobs() {
    local job code pid=$BASHPID
    # Fails if the priority is lower already.
    renice -n "$1" -p "$pid" >/dev/null || true
    for job in "${@:2}"; do
        echo "$job"
        code=0
        ("$job") >"$scratch/$job.log" 2>&1 || code=$?
        echo "$code"
    done
}

# Waits for the next job and returns its status. Prints its output if it has failed. A timeout ends all jobs.
await_background() {
    local job code
    if ! read -r -t "$background_timeout" -u "$background_results" job; then
        say "the background job did not start"
        return 1
    fi
    if ! read -r -t "$background_timeout" -u "$background_results" code; then
        say "$job was killed, or did not end within $background_timeout seconds"
        stop_background
        code=1
    fi
    [ "$code" -eq 0 ] || cat "$scratch/$job.log" >&2
    return "$code"
}

stop_background() {
    [ -z "$background_group" ] || kill -- "-$background_group" 2>/dev/null || true
}
