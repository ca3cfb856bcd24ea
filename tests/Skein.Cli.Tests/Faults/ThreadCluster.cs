using System.Collections.Concurrent;
using System.Net;
using Skein.Collectives;
using Skein.Collectives.Membership;
using Skein.Collectives.Rendezvous;
using Skein.Collectives.Stores;
using Skein.Core.Notices;
using Skein.Core.Runs;
using Skein.Data.Storage;
using Skein.Hosting.Launching;
using Skein.Jobs.Commands;
using Skein.Jobs.Resolving;
using Skein.Jobs.Results;
using Skein.Jobs.Strategies;
using Skein.Jobs.Workers;
using Skein.TestKit;
using Skein.Training.LibTorch;
using static TorchSharp.torch;

namespace Skein.Cli.Tests.Faults;

/// <summary>Runs the workers of <c>skein train</c> as threads, and does for them what their launchers would.</summary>
internal sealed class ThreadCluster : IAsyncDisposable
{
    // How the rendezvous entry of a worker begins while it waits for a full group.
    private const byte WaitingEntry = (byte)'+';

    private static readonly TimeSpan Limit = TimeSpan.FromSeconds(120);
    private static readonly TimeSpan PollInterval = TimeSpan.FromMilliseconds(200);

    // The longest with which a job still sends ten heartbeats a second, and so notices a loss or a new worker soonest.
    private static readonly TimeSpan UnreachedTimeout = TimeSpan.FromSeconds(300);

    private readonly ConcurrentDictionary<int, Member> members = [];
    private readonly PatientClock clock = new();
    private readonly JobSpec job;
    private readonly ProcessGroupOptions place;
    private readonly TcpStoreServer store;
    private readonly AsyncLocal<int?> current = new();
    private ThreadServers? servers;
    private PortRange? ports;
    private volatile bool isTerminated;
    private long steps;

    /// <param name="job">Has a run directory.</param>
    /// <param name="workers">The number of workers that start together.</param>
    /// <param name="timeout">The job's timeout; null for one that no test reaches.</param>
    public ThreadCluster(JobSpec job, int workers, TimeSpan? timeout = null)
    {
        this.job = job;
        NativeLibTorch.Load();
        // The workers then leave the directory's lock to their launcher.
        Environment.SetEnvironmentVariable(RunFiles.DirectoryVariable, Directory.CreateDirectory(job.RunDirectory!).FullName);
        var secret = JobSecret.Generate();
        store = TcpStoreServer.Start(new IPEndPoint(IPAddress.Loopback, 0), secret);
        place = clock.Attach(new()
        {
            WorldSize = workers,
            LocalWorldSize = workers,
            Elastic = job.Elastic is null ? null : ElasticSize.Parse(job.Elastic),
            Transport = TransportKind.Tcp,
            Timeout = timeout ?? UnreachedTimeout,
            JobId = $"test-{Guid.NewGuid():N}",
            Secret = secret,
            MasterPort = store.Endpoint.Port,
            StoreHostedByLauncher = true,
        });
    }

    /// <summary>Called on a worker's own thread, with its number, when it enters a phase.</summary>
    public Action<int, JobPhase>? Entering { get; set; }

    /// <summary>Called on the thread of rank 0, with its number, after each step.</summary>
    public Action<int, long>? Stepped { get; set; }

    /// <summary>Called on the thread that logs a line, with its worker's number. Rank 0 logs every step, also those of folds.</summary>
    public Action<int, string>? Logged { get; set; }

    /// <summary>Changes the checkpoint settings of a registered workload, for example to inject a clock.</summary>
    public Func<CheckpointSettings, CheckpointSettings> ChangeCheckpoints { get; init; } = static settings => settings;

    /// <summary>Whether the job has only as many ports as its launcher would demand.</summary>
    public bool HasFewestPorts { get; init; }

    /// <summary>The number of the worker whose thread asks.</summary>
    public int CurrentWorker => current.Value ?? 0;

    /// <summary>Whether a worker's thread asks, and not one of the store or of a server.</summary>
    public bool IsInWorker => current.Value is not null;

    /// <summary>Whether each worker stands for a host.</summary>
    public bool HasSeparateHosts { get; init; }

    /// <summary>The job of every worker but the first, if it differs.</summary>
    public JobSpec? JobOfOthers { get; init; }

    /// <summary>The last step that was completed.</summary>
    public long Steps => Interlocked.Read(ref steps);

    /// <summary>Runs an undisturbed job, which must succeed.</summary>
    public static async Task<TrainSummary> TrainAsync(JobSpec job, int workers)
    {
        await using var cluster = new ThreadCluster(job, workers);
        Assert.All(await cluster.RunAsync(), Assert.Null);
        return TrainSummary.Read(job.RunDirectory!)!;
    }

    /// <summary>Runs the job until the workers that started it have ended. Returns how each ended; null if it succeeded.</summary>
    public async Task<Exception?[]> RunAsync()
    {
        if (HasFewestPorts) ports = SmallestPortRange.Find(DescribeLaunch());
        if (job.Strategy == ServerTraining.Kind.Name) servers = await ThreadServers.StartAsync(DescribeLaunch().Servers!, ports);
        for (int process = 0; process < place.WorldSize; process++) Start(process, process == 0 ? job : JobOfOthers ?? job);
        return await Task.WhenAll(Enumerable.Range(0, place.WorldSize).Select(EndOfAsync));
    }

    public Task<Exception?> EndOfAsync(int process) => members[process].End.WaitAsync(Limit);

    /// <summary>Starts another worker, and waits until it asks to be admitted.</summary>
    public int Join(JobSpec? own = null)
    {
        int process = members.Count;
        Start(process, own ?? job);
        Assert.True(SpinWait.SpinUntil(() => members[process].End.IsCompleted || HasJoined(), Limit));
        Assert.True(isTerminated || HasJoined(), "the new worker has failed");
        return process;

        bool HasJoined() => Roster.HasJoinedAsync(store.Store, place.JobId, process).GetAwaiter().GetResult();
    }

    /// <summary>Sends SIGTERM to all workers but one that is about to be killed.</summary>
    public void Terminate(int? spared = null)
    {
        isTerminated = true;
        foreach ((int process, Member member) in members)
        {
            if (process != spared) member.Interruption.Terminate();
        }
    }

    /// <summary>Ends the worker whose thread calls it. As a cancellation that nobody has requested, it saves nothing.</summary>
    public void Kill(int process)
    {
        members[process].IsKilled = true;
        ReportEnded(process);
        throw new KilledException();
    }

    /// <summary>Ends a worker that still waits to join a job that is done.</summary>
    public void Dismiss(int process) => members[process].Stop.Cancel();

    /// <summary>Lets the time run out for which the survivors of the first loss wait for more workers.</summary>
    public async Task ExpireRegroupingAsync()
    {
        using var limit = new CancellationTokenSource(Limit);
        // A survivor starts its wait again whenever it finds that another one still trains, so one advance is not enough.
        while (await ReadAsync("outcome", PollInterval) is null)
        {
            int[] running = [.. members.Keys.Where(process => !members[process].End.IsCompleted)];
            if (running.Length == 0) return;
            byte[]?[] entries = await Task.WhenAll(running.Select(process => ReadAsync($"rank/{process}", TimeSpan.Zero)));
            if (Array.TrueForAll(entries, static entry => entry is [WaitingEntry, ..])) clock.Advance(2 * place.Timeout);
        }

        async Task<byte[]?> ReadAsync(string key, TimeSpan wait)
        {
            try
            {
                return await store.Store.GetAsync($"{place.JobId}/1/{key}", wait, limit.Token);
            }
            catch (CollectiveTimeoutException)
            {
                return null;
            }
        }
    }

    /// <summary>Blocks the worker whose thread calls it until all others have ended. Its connections stay open and answer.</summary>
    public void Freeze(int process) => Task.WaitAll(members.Keys.Except([process]).Select(EndOfAsync));

    public async ValueTask DisposeAsync()
    {
        // Those who still wait to join.
        foreach (Member member in members.Values) await member.Stop.CancelAsync();
        await Task.WhenAll(members.Keys.Select(EndOfAsync));
        foreach (Member member in members.Values) member.Dispose();
        if (servers is not null) await servers.DisposeAsync();
        await store.DisposeAsync();
        Environment.SetEnvironmentVariable(RunFiles.DirectoryVariable, null);
    }

    private LaunchOptions DescribeLaunch()
    {
        var launch = new LaunchOptions { Program = "skein", ProcessesPerNode = place.WorldSize, Elastic = place.Elastic };
        ValidatedJob options = JobResolver.Validate(job, place.WorldSize);
        if (options.Strategy.Traits.HasServers) options = JobResolver.PrepareData(options);
        return options.Strategy.Launch([launch.Program], launch);
    }

    private void ReportEnded(int process) => Roster.ReportEndedAsync(store.Store, place.JobId, process, 0).GetAwaiter().GetResult();

    private void Start(int process, JobSpec spec)
    {
        var member = members[process] = new Member();
        // A worker must not inherit the job's scope from the thread that starts it.
        using (ExecutionContext.SuppressFlow()) member.End = Task.Run(WorkAndReportAsync);

        async Task<Exception?> WorkAndReportAsync()
        {
            Exception? end = await Record.ExceptionAsync(() => WorkAsync(process, spec));
            ReportEnded(process);
            return end;
        }
    }

    private async Task WorkAsync(int process, JobSpec spec)
    {
        current.Value = process;
        var runner = new JobRunner { Progress = new StepWatch(this, process), HandleSignals = false };
        if (Logged is { } logged) runner = runner with { Logger = new LineWatch(line => logged(process, line)), Verbose = true };
        NoticeLog.Begin();
        JobHost.Enter(runner.Host);
        PinnedFiles.BeginJob();
        ValidatedJob options = JobResolver.ValidateToRun(spec, place.WorldSize) with { Context = runner.CreateContext() };
        if (process == 0) StrategyTable.ReportUnused(spec, options.StrategyKind);
        bool isWorkload = Workloads.Workload.Find(spec.Workload!) is not null;
        if (isWorkload) options = await WorkerData.LoadAsync(WorkerData.Prepare(options), CancellationToken.None);
        options = options with { Checkpoints = ChangeCheckpoints(options.Checkpoints) };
        options.Context.Phases.Entering = phase => Entering?.Invoke(process, phase);
        // With a grace period, a worker ends like a process: it does not wait for a job that is blocked.
        var interruption = new Interruption(Timeout.InfiniteTimeSpan, cancellationToken: members[process].Stop.Token);
        members[process].Interruption = interruption;
        if (isTerminated) interruption.Terminate();
        int workers = Math.Max(place.WorldSize, process + 1);
        ProcessGroupOptions own = place with { Rank = process, LocalRank = process, WorldSize = workers, LocalWorldSize = workers };
        if (HasSeparateHosts) own = own with { LocalRank = 0, LocalWorldSize = 1, HostId = $"host{process}" };
        try
        {
            await WorkerJob.RunAsync(options, own with { Ports = ports }, CPU, interruption);
        }
        catch (RendezvousException) when (members[process].IsKilled)
        {
            // Unlike those of a killed process, the worker's other threads live on, and may be the first to find it gone from the roster.
            throw new KilledException();
        }
    }

    internal sealed class KilledException : OperationCanceledException;

    private sealed class Member : IDisposable
    {
        public CancellationTokenSource Stop { get; } = new();

        public Interruption Interruption { get; set; } = null!;

        public bool IsKilled { get; set; }

        public Task<Exception?> End { get; set; } = null!;

        public void Dispose()
        {
            Interruption.Dispose();
            Stop.Dispose();
        }
    }

    private sealed class StepWatch(ThreadCluster cluster, int process) : IProgress<JobProgress>
    {
        public void Report(JobProgress value)
        {
            Interlocked.Exchange(ref cluster.steps, value.Step);
            cluster.Stepped?.Invoke(process, value.Step);
        }
    }
}
