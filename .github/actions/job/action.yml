name: job
description: Sets up the tools and caches on an Ubuntu runner, and runs one command of the checks as root.
inputs:
  command:
    description: The command, such as `.ci/run browser`.
    required: true
runs:
  using: composite
  steps:
    # The oldest Python of the client, the oldest of the server, and that of the image. The last one is the default.
    - uses: actions/setup-python@v6
      with:
        python-version: |
          3.10
          3.14
          3.15
    - uses: actions/setup-node@v5
      with:
        node-version: "26"
    - uses: actions/setup-go@v6
      with:
        go-version: stable
        cache: false
    # The scripts install Compose 1, Kubernetes and actionlint with it.
    - uses: mamba-org/setup-micromamba@v3
      with:
        init-shell: none
        post-cleanup: none
    - name: Cache the downloads
      uses: actions/cache@v5
      with:
        path: |
          ~/.cache/uv
          ~/.npm
          ~/go/pkg/mod
        key: downloads-${{ inputs.command }}-${{ hashFiles('constraints.txt', 'tests/redis_clients/*/package-lock.json', 'tests/redis_clients/*/go.sum') }}
    # make compiles again if the wheel is missing, or is not that of these sources. The two tiers optimise it differently.
    - name: Cache the compiled wheel
      uses: actions/cache@v5
      with:
        path: |
          dist/*.whl
          build/wheel-made
          build/wheel-sources
        key: wheel-${{ startsWith(inputs.command, '.ci/nightly') && 'nightly' || 'change' }}-${{ hashFiles('zephyr/**', 'setup.*', 'pyproject.toml', 'constraints.txt', '.github/actions/job/action.yml') }}
    # Root installs system packages and makes network namespaces.
    - name: Run the command
      shell: bash
      env:
        COMMAND: ${{ inputs.command }}
      run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" bash -c "$COMMAND"
    - name: Let the runner read what root has written
      if: always()
      shell: bash
      run: sudo chown --recursive --from=root "$USER" "$HOME"
