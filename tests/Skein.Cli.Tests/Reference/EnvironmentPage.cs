namespace Skein.Cli.Tests;

/// <summary>Declares every environment variable that Skein's sources name, and writes their reference.</summary>
internal static class EnvironmentPage
{
    private const string Introduction = """
        The first sections list the variables that you may set. The later ones list those that [launchers set](#set-by-skein-launch) for
        each worker, which you normally leave alone.

        Skein also honors the usual variables of other software. [Cloud storage](../scale/storage.md) takes its credentials from the `AWS_`
        and `AZURE_` variables. `CUDA_VISIBLE_DEVICES` selects the [GPUs](../scale/gpus.md), and NCCL reads its `NCCL_` variables.
        Skein looks for LibTorch in the package folders of `NUGET_PACKAGES` and `NUGET_FALLBACK_PACKAGES`.
        """;

    private static readonly Section[] Sections =
    [
        new("Memory, data and caches",
        [
            new("SKEIN_TRAIN_MEMORY", """
                The memory that a job [may use](../scale/storage.md) on each machine, such as `32GiB`. Skein refuses a job that certainly
                needs more. The default is the memory of the machine or container.
                """),
            new("SKEIN_GPU_MEMORY", """
                The memory that each worker may use on its GPU, such as `20GiB`. Skein sizes the micro-batches for it, and refuses a
                transformer whose estimate exceeds it. The default is the memory that is free when the job starts.
                """),
            new("SKEIN_DATA_MEMORY", """
                The size of a table's encoded rows above which they are streamed from disk, such as `2GiB`. It also limits the memory for
                decoded images.
                """),
            new("SKEIN_DATA_CACHE", """
                Moves the cache of encoded rows and remote data into the subfolder `skein-rows` of this folder. By default, that cache is
                `~/.cache/skein/rows`.
                """),
            new("SKEIN_DATA_CACHE_SIZE", "The size limit of the data cache, such as `50GiB`. The default is half of the free disk space."),
            new("SKEIN_DATA_VERSION", "The version of a [Delta Lake table](data-formats.md) that training reads."),
            new("SKEIN_DATA_DIR", "A folder that contains Fashion-MNIST, or the lecture ratings (`insteval.csv.gz`)."),
            new("XDG_CACHE_HOME", """
                The parent of Skein's cache folder, `skein`. The default is `~/.cache`. Without a writable home, Skein uses a private
                temporary folder.
                """),
            new("XDG_STATE_HOME", """
                The parent of the `skein` folder that has the records of `skein jobs`, and the logs on SSH hosts. The default is
                `~/.local/state`.
                """),
        ]),
        new("Threads, libraries and logs",
        [
            new("OMP_NUM_THREADS", """
                The number of LibTorch threads of each rank. By default, a host's physical cores are divided among its ranks, within any CPU
                affinity and cgroup quota. On Apple silicon, only the performance cores count. If a logical processor is spare, a worker
                uses it to prefetch the rows of Parquet files.
                """),
            new("SKEIN_LIBTORCH", """
                The folder of a LibTorch 2.10 to 2.12 to load instead of the NuGet package, such as a [CUDA build](../start/install.md).
                """),
            new("SKEIN_ONEDNN", "`auto` (the default) lets Skein use oneDNN for matrix products, and `off` keeps all of them in MKL."),
            new("HOMEBREW_PREFIX", "The folder of Homebrew, in which Skein finds LightGBM on macOS. The default is `/opt/homebrew`."),
            new("SKEIN_LOG_LEVEL", """
                The lowest level that is logged to stderr: `trace`, `debug`, `information`, `warning` (the default), `error`, `critical` or
                `none`.
                """),
            new("SKEIN_PORTABLE", """
                For tests. `1` makes Linux use the POSIX implementations that macOS uses. `macos` also withholds LibTorch's tracer.
                """),
        ]),
        new("Communication",
        [
            new("SKEIN_CHECK", "`off` makes `skein launch` and `skein submit` skip the check of a `DistributedLoop`. The default is `on`."),
            new("SKEIN_TIMEOUT_SECONDS", "The time for which a rank waits for other ranks before it fails. The default is 300."),
            new("SKEIN_DEBUG_RANK", """
                The rank that [waits for a debugger](../operate/troubleshooting.md#debug-a-rank), or `any` for no rank to wait. Both turn
                off the job's timeouts and its detection of frozen ranks.
                """),
            new("SKEIN_TRANSPORT", "The transport between ranks: `auto` (the default), `tcp`, `shm` (shared memory) or `mpi`."),
            new("SKEIN_BACKEND", """
                The way in which strategies send GPU tensors: `host` (through host memory) or `nccl`. All processes need the same value. The
                default is `host`, but `skein train` and a `DistributedLoop` use [NCCL](../scale/gpus.md) where it works.
                """),
            new("SKEIN_ALGORITHM", """
                The algorithm of the [collectives](collectives.md): `auto` (the default), `ring`, `halving-doubling`, `tree`,
                `hierarchical`, `bruck` or `direct`.
                """),
            new("SKEIN_PORTS SKEIN_ADVERTISE", """
                The defaults of `--ports` and `--advertise`, for hosts behind [a firewall or NAT](../scale/clusters.md). They work under any
                launcher.
                """),
            new("SKEIN_REDIS_STORE", """
                A Redis server for the [rendezvous](../scale/clusters.md), as a `redis://` or `rediss://` URL or a connection string.
                """),
            new("SKEIN_COORDINATOR", "The `HOST:PORT` of the coordinator of [parameter servers](../scale/parameter-servers.md)."),
            new("SKEIN_EMULATE_BANDWIDTH SKEIN_EMULATE_LATENCY", "Emulate a slow network, with values such as `100Mbit` and `20ms`."),
        ]),
        new("Secrets and encryption",
        [
            new("SKEIN_JOB_SECRET", "The secret with which a job's processes authenticate each other: at least 16 bytes, in hexadecimal."),
            new("SKEIN_JOB_SECRET_FILE", "A file that holds the job's secret instead. The file must be readable only by you."),
            new("SKEIN_ENCRYPTION", """
                By default, traffic between hosts [is encrypted](security.md#encryption). `on` also encrypts connections within a host, and
                `off` encrypts nothing. All processes need the same value.
                """),
            new("SKEIN_METRICS_TOKEN", """
                The bearer token of the [Prometheus endpoint](../operate/monitoring.md). It is required for any address but loopback.
                """),
            new("SKEIN_REDIS_PASSWORD", """
                The password for a `SKEIN_REDIS_STORE` URL that has none. It is also the password of a Redis server that holds the state of
                a [federated coordinator](../federate/coordinate.md).
                """),
        ]),
        new("Submitting jobs",
        [
            new("KUBECONFIG", "The kubeconfig files of `skein submit kubernetes`. The default is `~/.kube/config`."),
            new("SLURM_CONF SLURM_JWT", """
                Select the cluster of `skein submit slurm`, and authenticate to it. When you submit from inside an allocation, Skein does
                not pass the other `SLURM_` variables on.
                """),
        ]),
        new("Set by skein launch",
        [
            new("RANK WORLD_SIZE", "The rank of this process, from 0, and the number of ranks."),
            new("LOCAL_RANK LOCAL_WORLD_SIZE", """
                The rank of this process within its host, and the number of ranks there. On a single host, they default to `RANK` and
                `WORLD_SIZE`.
                """),
            new("MASTER_ADDR MASTER_PORT", "The address of the rendezvous store, which rank 0 or the launcher hosts."),
            new("SKEIN_JOB_ID", "An identifier that separates jobs which share a Redis server."),
            new("SKEIN_RUN_DIR", "The [run directory](stored-formats.md)."),
            new("SKEIN_JOB_SPEC", "The job's specification as JSON. A `skein train` without `--config` reads it, as its workers do."),
            new("SKEIN_JOB_STORED", "The values of a `--config` file that have no flag, which `skein submit` passes to the nodes."),
            new("SKEIN_CHECKPOINT_DIR SKEIN_CHECKPOINT_EVERY SKEIN_CHECKPOINT_INTERVAL SKEIN_CHECKPOINT_KEEP SKEIN_RESUME", """
                The launcher's [checkpoint options](../operate/failures.md). They apply to `skein train`, and to a `Trainer` or
                `DistributedLoop` that has no checkpoint options of its own. `SKEIN_RESUME=1` resumes.
                """),
            new("SKEIN_CHECKPOINT_DEFAULT", "The location of a program's checkpoints, if the launcher has only a run directory."),
            new("SKEIN_RESUMED_DATA", """
                How the run that a program resumes has split its data. `skein launch --resume` sets it from the checkpoint. Set it yourself
                only if a refused resume says so.
                """),
            new("SKEIN_GRACE_SECONDS", "The launcher's `--grace`: the time that a worker has to save after SIGTERM."),
            new("SKEIN_ELASTIC", "The minimum and the maximum number of ranks of an elastic job, such as `1:3`."),
            new("SKEIN_RESTARTS", "The number of times that this rank has been restarted."),
            new("SKEIN_LOOP_CHECK", "The instructions for one run of the check of `skein launch`, as JSON."),
            new("SKEIN_LOOP_STRATEGY", """
                The launcher's `--strategy` and its options, for a `Trainer` or a [`DistributedLoop`](../own-model/distributed-loop.md).
                """),
            new("SKEIN_LOOP_PRECISION", "The launcher's `--precision` for the program: `fp32`, `bf16-mixed` or `fp16-mixed`."),
            new("SKEIN_LOOP_SITE", """
                The options of `skein federated client`, for [a program that is a site](../federate/own-program.md). It holds no token.
                """),
            new("SKEIN_SERVER_SETTINGS", """
                The settings of the parameter servers, as JSON. Without this variable, their workers do not divide the data among them.
                """),
            new("SKEIN_TRACE", "The steps to [trace](../operate/monitoring.md), such as `steps=100..120`."),
            new("SKEIN_CHAOS", "The faults that `--chaos` injects into this process."),
            new("MALLOC_MMAP_MAX_ MALLOC_TRIM_THRESHOLD_ MALLOC_TOP_PAD_", """
                Make the allocator keep freed memory in the process. Values that you have set take precedence.
                """),
        ]),
        new("Set by other launchers",
        [
            new("OMPI_COMM_WORLD_RANK OMPI_COMM_WORLD_SIZE OMPI_COMM_WORLD_LOCAL_RANK OMPI_COMM_WORLD_LOCAL_SIZE",
                "The ranks and their numbers under Open MPI."),
            new("PMI_RANK PMI_SIZE MPI_LOCALRANKID MPI_LOCALNRANKS", "The ranks and their numbers under MPICH."),
            new("SLURM_PROCID SLURM_NTASKS SLURM_STEP_NUM_TASKS SLURM_LOCALID SLURM_NODEID SLURM_NNODES SLURM_TASKS_PER_NODE "
                + "SLURM_STEP_TASKS_PER_NODE SLURM_JOB_NODELIST SLURM_STEP_NODELIST SLURM_DISTRIBUTION SLURM_JOB_ID SLURM_STEP_ID",
                "The ranks, their numbers and the rendezvous address under [Slurm](../scale/clusters.md)."),
            new("SLURM_GPUS_PER_TASK", "Set by `srun --gpus-per-task`. It tells Skein that the visible GPUs belong to this rank alone."),
            new("PET_NNODES PET_NPROC_PER_NODE PET_NODE_RANK PET_MASTER_ADDR PET_MASTER_PORT PET_RDZV_ENDPOINT", """
                The defaults of `skein launch` under Kubeflow. A number of nodes of the form `MIN:MAX` makes the job elastic. The number of
                processes may be `auto`, which starts one for each GPU, or else one for each core.
                """),
            new("JOB_COMPLETION_INDEX", "The default of `--node-rank` in an indexed Kubernetes Job."),
        ]),
        new("Internal",
        [
            new("SKEIN_LAUNCHER_STORE SKEIN_LAUNCH_ID SKEIN_STOP_FILE SKEIN_DISPENSABLE SKEIN_INVOKED_AS SKEIN_EVENTS_FILE SKEIN_TAG_LINES "
                + "SKEIN_TAG_NOTICES SKEIN_NOTICES_FILE SKEIN_STATUS_REPORTS SKEIN_RUN_URL SKEIN_REPLAY_OF SKEIN_S3_ASSEMBLY "
                + "SKEIN_AWAIT_STORAGE SKEIN_JOB_PIPE "
                + "SKEIN_AZURE_ASSEMBLY SKEIN_CORE_SHARE SKEIN_PROGRAM_CALL FOR_DISABLE_CONSOLE_CTRL_HANDLER",
                "Skein sets these for its own processes. Do not set them yourself."),
        ]),
    ];

    public static IEnumerable<string> Names =>
        Sections.SelectMany(static section => section.Entries).SelectMany(static entry => entry.Names.Split(' '));

    public static string Write()
    {
        var page = new MarkdownPage("Environment variables", "the list in `tests/Skein.Cli.Tests/Reference/EnvironmentPage.cs`");
        page.Add(Introduction);
        foreach (Section section in Sections)
        {
            page.AddHeading(2, section.Heading);
            page.AddTable(["Variable", "Meaning"], section.Entries.Select(ListCells));
        }

        return page.ToString();
    }

    private static string[] ListCells(Entry entry) => [MarkdownPage.FormatCode(entry.Names.Split(' ')), entry.Meaning];

    private sealed record Section(string Heading, Entry[] Entries);

    /// <summary>One or several variables, whose names stand between spaces.</summary>
    private sealed record Entry(string Names, string Meaning);
}
