namespace Skein.Hosting.Clusters.Slurm;

/// <summary>Writes a job's batch script: one launcher per node, which saves before the time limit, and a requeue that resumes.</summary>
internal static class SlurmScript
{
    /// <summary>The comment by which <c>squeue</c> tells Skein's jobs from others.</summary>
    public const string Comment = "skein";

    /// <summary>Starts the log's last line, which keeps the exit code after Slurm has forgotten the job.</summary>
    public const string ExitLine = "skein: batch script exits with code ";

    // srun exits with the highest code of all nodes. Any node may be the one that has saved, so a save becomes higher than any failure.
    private const string FixedTask = """trap : TERM; (node "$1"); c=$?; exit $((c == 75 ? 253 : c > 252 ? 1 : c))""";

    // An elastic job succeeds without the nodes that it has lost, so a success becomes the highest code of all.
    private const string ElasticTask = """trap : TERM; (node "$1"); c=$?; exit $((c == 0 ? 254 : c == 75 ? 253 : c > 252 ? 1 : c))""";

    /// <summary>The log's name in the directory of submission.</summary>
    public static string LogName(string name, string id) => $"{name}-{id}.log";

    /// <summary>Returns the options of sbatch, which the script has as its directives too.</summary>
    public static string[] Arguments(ClusterJob job, SlurmOptions options)
    {
        job.Validate();
        return
        [
            $"--job-name={job.Name}", $"--comment={Comment}",
            $"--nodes={(job.FewestNodes < job.Nodes ? $"{job.FewestNodes}-" : "")}{job.Nodes}", $"--output={LogPattern(job)}",
            "--open-mode=append", "--requeue",
            .. job.CanResume ? [$"--signal=B:USR1@{Math.Min(GraceOf(job), ushort.MaxValue)}"] : (string[])[],
            .. job.Elastic is null ? (string[])[] : ["--no-kill"],
            .. options.ToArguments(job),
        ];
    }

    public static string Write(ClusterJob job, SlurmOptions options)
    {
        job.Validate();
        new GpuFit(job, options.CountGpus(), NodeCommand.Environment(job).GetValueOrDefault).Check();
        int grace = GraceOf(job);
        // The launchers end a failed job themselves, after the ranks have saved. --wait is for one that never saw the others.
        int wait = job.Elastic is null ? grace + 30 : 0;
        string task = job.Elastic is null ? FixedTask : ElasticTask;
        // Only a launcher's own success counts, whatever srun makes of nodes that have failed.
        string outcome = job.Elastic is null ? "code == 253 ? 75 : code" : "code == 254 ? 0 : code == 253 ? 75 : code == 0 ? 1 : code";
        return string.Create(CultureInfo.InvariantCulture, $$"""
            #!/bin/bash
            {{string.Join('\n', Arguments(job, options).Select(static option => $"#SBATCH {SlurmOptions.Directive(option)}"))}}

            {{Bash.Exports(job)}}
            # Generated here, so that neither this script nor Slurm's records hold it.
            SKEIN_JOB_SECRET=$(od -An -v -N32 -tx1 /dev/urandom | tr -d ' \n')
            export SKEIN_JOB_SECRET

            attempt=${SLURM_RESTART_COUNT:-0}
            if ((attempt == 0)); then
                node() { exec {{Launcher(job, isRestart: false)}}; }
            else
                node() { exec {{Launcher(job, isRestart: true)}}; }
            fi

            # USR1 announces the time limit. TERM is a cancellation or a preemption, and Slurm sends it to the launchers too.
            timed_out='' terminated=''
            trap 'if [[ -z $timed_out ]]; then timed_out=1; scancel --signal=TERM "$SLURM_JOB_ID"; fi' USR1
            trap 'terminated=1' TERM

            first=$(scontrol show hostnames "$SLURM_JOB_NODELIST" | head -n 1)
            getent hosts "$first" >/dev/null || first=$(sinfo --noheader --nodes="$first" --format=%o | head -n 1)
            port=$(({{job.RendezvousPorts.First}} + (SLURM_JOB_ID * 31 + attempt) % {{job.RendezvousPorts.Count}}))
            srun --nodes="$SLURM_JOB_NUM_NODES" --ntasks="$SLURM_JOB_NUM_NODES" \
                ${SLURM_CPUS_PER_TASK:+"--cpus-per-task=$SLURM_CPUS_PER_TASK"} \
                --export=ALL --kill-on-bad-exit=0 --wait={{wait}} {{(job.Elastic is null ? "" : "--no-kill ")}}--quiet \
                bash -c "$(declare -f node); "'{{task}}' skein "$first:$port" &
            step=$!
            # A signal interrupts wait.
            while kill -0 "$step" 2>/dev/null; do wait "$step"; done
            wait "$step"
            code=$?
            code=$(({{outcome}}))

            # Slurm takes a failed node from an elastic job for good. If that has ended the job, a new allocation resumes what was saved.
            remaining=$(squeue --noheader --jobs="$SLURM_JOB_ID" --format=%D)
            shrunk=$((code != 0 && code != 2 && ${remaining:-$SLURM_JOB_NUM_NODES} < SLURM_JOB_NUM_NODES))

            # 75 means that the ranks have saved. Ranks that were stopped in their first two minutes may not have begun to train.
            if [[ -z $terminated ]] && ((code == 75 || shrunk || (code != 0 && ${timed_out:-0} && SECONDS < 120))); then
                if ((attempt >= {{(job.CanResume ? options.MaxRequeues : 0)}})); then
                    echo "skein: not requeued after $attempt requeues: submit the job again with --resume"
                elif [[ $(squeue --noheader --jobs="$SLURM_JOB_ID" --format=%T) == RUNNING ]]; then
                    echo "skein: requeueing job $SLURM_JOB_ID, which will resume from its latest checkpoint"
                    scontrol requeue "$SLURM_JOB_ID" && exit 0
                fi
            elif [[ -n $timed_out ]] && ((code != 0 && code != 75)); then
                echo "skein: not requeued: the program did not save within {{grace}} s of the time limit's SIGTERM; raise --time or --grace"
            fi
            [[ -n $terminated ]] || echo "{{ExitLine}}$code"
            exit "$code"

            """);
    }

    private static int GraceOf(ClusterJob job) => (int)Math.Ceiling(job.Grace.TotalSeconds);

    // Slurm expands % in the working directory too, unless the path is absolute and escaped.
    private static string LogPattern(ClusterJob job) => Environment.CurrentDirectory is var folder && folder.Contains('%')
        ? Path.Combine(folder.Replace("%", "%%", StringComparison.Ordinal), LogName(job.Name, "%j"))
        : LogName(job.Name, "%j");

    // The number of nodes is read in each attempt, because scontrol update may have changed it.
    private static string Launcher(ClusterJob job, bool isRestart) => string.Join(' ', NodeCommand.Build(
        job, new NodePlace("\"$SLURM_NODEID\"", "\"$1\"") { Nodes = "\"$SLURM_JOB_NUM_NODES\"" }, isRestart, Bash.Quote));
}
