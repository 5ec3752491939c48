name: Install tools
description: Installs what the tests need and do not install themselves.

runs:
  using: composite
  steps:
    - name: Install the Rust that Cargo.toml asks for
      shell: bash
      run: |
        version=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
        rustup toolchain install "$version" --profile minimal --component rustfmt --component clippy
        rustup default "$version"

    # The chart's check unpacks promtool from a package, which needs current lists.
    - run: sudo apt-get update -q
      shell: bash

    # Kubernetes and some test servers come from conda-forge. The runner has conda.
    - name: Install micromamba
      shell: bash
      run: |
        "$CONDA/bin/conda" create --quiet --yes --prefix "$RUNNER_TEMP/micromamba" --override-channels --channel conda-forge micromamba
        sudo ln -s "$RUNNER_TEMP/micromamba/bin/micromamba" /usr/local/bin/micromamba

    - name: Install the Python that .python-version asks for
      shell: bash
      run: |
        micromamba create --quiet --yes --prefix "$RUNNER_TEMP/cpython" --channel conda-forge "python=$(cat .python-version)" pip
        echo "$RUNNER_TEMP/cpython/bin" >>"$GITHUB_PATH"
