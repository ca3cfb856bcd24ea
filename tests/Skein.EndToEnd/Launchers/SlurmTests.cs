using System.Text.Json;

namespace Skein.EndToEnd;

/// <summary>Jobs that a real Slurm starts: a cluster of two nodes for each test, in namespaces of its own.</summary>
[Trait("Part", "clusters")]
[Trait("Platform", "Linux")]
[Trait("Workers", "Cold")]
public sealed class SlurmTests(TrainingRuns runs) : IDisposable
{
    private static readonly TimeSpan Limit = TimeSpan.FromSeconds(100);

    private static readonly string Worker = Path.Combine(AppContext.BaseDirectory, "Skein.TestWorker.dll");

    private readonly string directory = Directory.CreateTempSubdirectory("skein-slurm-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    public async Task Two_nodes_train_what_two_workers_of_one_host_train()
    {
        var here = (await runs.OnceAsync("digits", "--workers", "2", "--max-steps", "5")).Checksum();
        var there =
            await TrainAsync(Cluster([], "srun", "-N2", "-n2", "dotnet", SkeinProcess.Program, "train", "digits", "--strategy", "ddp",
            "--max-steps", "5", "--json", "--run-dir", Path.Combine(directory, "there")));
        Assert.Equal(here, there);
    }

    [Fact]
    public async Task Ranks_find_rank_0_on_whatever_node_it_was_placed()
    {
        await File.WriteAllTextAsync(Path.Combine(directory, "nodes"), "n2\nn1\n", TestContext.Current.CancellationToken);
        await using var job = Cluster(
            [("SLURM_HOSTFILE", Path.Combine(directory, "nodes"))],
            "srun", "-n2", "--distribution=arbitrary", "dotnet", Worker, "check");
        Assert.Equal(0, await job.ExitAsync(Limit));
        Assert.Equal(2, job.Output.Count(line => line == "joined"));
    }

    [Fact]
    public async Task A_node_name_that_does_not_resolve_is_blamed_on_slurms_list()
    {
        await using var job = Cluster(
            [("KNOWN_NODES", "0")],
            "srun", "-N2", "-n2", "dotnet", Worker, "check");
        Assert.Equal(1, await job.ExitAsync(Limit));
        Assert.Contains(job.Errors, line =>
            line.StartsWith("RendezvousException: SLURM_STEP_NODELIST names 'n1', which does not resolve: ", StringComparison.Ordinal));
    }

    [Theory]
    [InlineData()]
    [InlineData("--kill-on-bad-exit")]
    public async Task A_killed_rank_is_named_and_ends_the_step(params string[] options)
    {
        await using var job = Cluster(
            [], ["srun", "-N2", "-n2", .. options, "dotnet", Worker, "all-reduce-forever", "1000"]);
        await job.WaitForLinesAsync(2, line => line == "running");
        int rank = job.Descendants.Single(id => SkeinProcess.Variable(id, "SLURM_PROCID") == "1"
            && SkeinProcess.CommandLine(id)[0].EndsWith("dotnet", StringComparison.Ordinal));
        SkeinProcess.Signal(rank, SkeinProcess.Kill);
        Assert.NotEqual(0, await job.ExitAsync(Limit));
        // Slurm may end rank 0 before it has said so itself.
        string named = options.Length == 0 ? "rank 1 was lost" : "task 1: Killed";
        Assert.Contains(job.Errors, line => line.Contains(named, StringComparison.Ordinal));
    }

    [Fact]
    public async Task A_cancelled_job_leaves_no_rank_behind()
    {
        const string Script = """
            srun -N2 -n2 dotnet $0 all-reduce-forever 1000 >$1/said &
            until [ $(grep -c running $1/said) = 2 ]; do sleep 0.05; done
            scancel 1
            wait $!
            echo ended
            while ps -eo args | grep -q '^dotnet '; do sleep 0.05; done
            echo gone
            """;
        await using var job = Cluster([], "sh", "-c", Script, Worker, directory);
        Assert.Equal(0, await job.ExitAsync(Limit));
        Assert.Equal(["ended", "gone"], job.Output);
    }

    [Fact]
    public async Task A_requeued_job_meets_again_under_its_number_and_ends_well()
    {
        const string Script = """
            printf '#!/bin/sh\nsrun -N2 -n2 dotnet %s all-reduce-until %s/end >%s/said-${SLURM_RESTART_COUNT:-0}' $0 $1 $1 >$1/batch
            sbatch --requeue -N2 -n2 --output=$1/log $1/batch
            runs() { [ "$(grep -c running $1 2>/dev/null)" = 2 ]; }
            until runs $1/said-0; do sleep 0.05; done
            scontrol requeue 1
            until [ "$(squeue --noheader --format=%T)" = PENDING ]; do sleep 0.1; done
            # slurmd refuses a credential from the same second in which it revoked the previous attempt's.
            sleep 1.5
            # Slurm would wait two minutes before it starts the job again.
            until runs $1/said-1; do scontrol update JobId=1 StartTime=now 2>/dev/null; sleep 0.1; done
            touch $1/end
            while [ -n "$(squeue --noheader)" ]; do sleep 0.1; done
            cat $1/said-1
            """;
        await using var job = Cluster([], "sh", "-c", Script, Worker, directory);
        Assert.Equal(0, await job.ExitAsync(Limit));
        Assert.Equal(2, job.Output.Count(line => line == "checked"));
    }

    [Fact]
    public async Task The_tasks_of_an_array_are_jobs_of_their_own()
    {
        const string Script = """
            printf '#!/bin/sh\nsrun -N2 -n2 dotnet %s check' $0 >$1/batch
            sbatch --array=0-1 -N2 -n2 --output=$1/said-%a $1/batch
            while [ -n "$(squeue --noheader)" ]; do sleep 0.1; done
            cat $1/said-0 $1/said-1
            """;
        await using var job = Cluster([], "sh", "-c", Script, Worker, directory);
        Assert.Equal(0, await job.ExitAsync(Limit));
        Assert.Equal(4, job.Output.Count(line => line == "checked tcp"));
    }

    [Theory]
    [InlineData("1", 0, "checked tcp", "checked tcp")]
    [InlineData(
        "0", 1, "RendezvousException: SLURM_STEP_NODELIST names 'n1', which does not resolve: ",
        "RendezvousException: rank 0 cannot host the job's store: SLURM_STEP_NODELIST names 'n1', ")]
    public async Task Without_a_secret_the_ranks_have_it_over_pmix(string knownNodes, int exitCode, params string[] said)
    {
        Assert.SkipUnless(
            Directory.GetDirectories("/usr/lib", "*-linux-gnu").Any(
                folder => File.Exists(Path.Combine(folder, "slurm-wlm", "mpi_pmix.so"))),
            "needs Slurm's plug-in mpi/pmix (Debian: slurm-wlm-basic-plugins)");
        await using var job = Cluster(
            // The cluster's network has no interface but loopback, which Open MPI leaves out by itself.
            [("SKEIN_JOB_SECRET", null), ("OMPI_MCA_btl_tcp_if_include", "lo"), ("KNOWN_NODES", knownNodes)],
            "srun", "--mpi=pmix", "-N2", "-n2", "dotnet", Worker, "check");
        Assert.Equal(exitCode, await job.ExitAsync(Limit));
        string[] words =
            [.. job.Output.Concat(job.Errors).Where(line => line != "joined" && !line.StartsWith("srun: ", StringComparison.Ordinal))];
        Assert.Equal(said.Length, words.Length);
        Array.Sort(said, StringComparer.Ordinal);
        Array.Sort(words, StringComparer.Ordinal);
        Assert.All(said.Zip(words), pair => Assert.StartsWith(pair.First, pair.Second, StringComparison.Ordinal));
    }

    private SkeinProcess Cluster((string, string?)[] environment, params string[] command)
    {
        Namespaces.SkipUnlessAllowed();
        Assert.SkipUnless(
            new[] { "/usr/sbin/slurmctld", "/usr/sbin/slurmd", "/usr/sbin/munged" }.All(File.Exists),
            "needs a Slurm to start (Debian: apt-get install slurm-wlm munge)");
        return SkeinProcess.StartProgram(
            "unshare",
            [
                ("SKEIN_JOB_SECRET", SkeinProcess.Secret(3)), ("SKEIN_TIMEOUT_SECONDS", "60"), ("SKEIN_TRANSPORT", "tcp"),
                .. environment,
            ],
            [
                "--mount", "--net", "--pid",
                "--fork", "--mount-proc", "sh", Path.Combine(AppContext.BaseDirectory, "slurm-cluster.sh"), directory, .. command]);
    }

    private static async Task<string> TrainAsync(SkeinProcess started)
    {
        await using var job = started;
        Assert.Equal(0, await job.ExitAsync(Limit));
        using var summary = JsonDocument.Parse(job.Output[^1]);
        return summary.RootElement.GetProperty("parameter_checksum").GetString()!;
    }
}
