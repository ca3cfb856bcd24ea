using Skein.Collectives.Primitives;
using Skein.Collectives.Rendezvous;
using Skein.Core;
using Skein.Training.Strategies;

namespace Skein.Training.Launched;

/// <summary>
/// What all of a launched program's trainers without a strategy have in common: one process group, and the order of their calls. A trainer
/// has no end of its own, so the group stays open until the process exits.
/// </summary>
/// <param name="readOptions">Reads how to join the other ranks. It is not called for a program whose trainers all have strategies.</param>
internal sealed class LaunchedJob(Func<ProcessGroupOptions> readOptions)
{
    private static readonly Lazy<LaunchedJob> Shared = new(CreateForProcess);

    private readonly List<LaunchedTrainer> trainers = [];
    private int trainerCount;
    private LaunchedTrainer? running;

    /// <summary>
    /// The job of this process; null without a launcher. It is also null for code that one of Skein's own jobs calls, such as a workload's,
    /// because that job has other work for the ranks.
    /// </summary>
    public static LaunchedJob? OfProcess => LauncherEnvironment.HasRank() && !HostProcess.RunsJob ? Shared.Value : null;

    public ProcessGroupOptions Options => field ??= readOptions();

    /// <summary>The launcher's <c>--strategy</c> and its settings; null without them.</summary>
    public LaunchedStrategy? Strategy { get; init; }

    /// <summary>The launcher's <c>--precision</c>; null without it.</summary>
    public string? Precision { get; init; }

    /// <summary>The group that the trainers have joined; null before that, and if they use the program's group.</summary>
    public ProcessGroup? Group { get; set; }

    /// <summary>The calls of an elastic job's trainers so far.</summary>
    public CallJournal Journal { get; } = new();

    /// <summary>Returns the open group that this process has joined last, or null.</summary>
    public Func<ProcessGroup?> FindLatestGroup { get; init; } = static () => null;

    /// <summary>The open group of the launcher's ranks that the program has made; null if there is none.</summary>
    public ProcessGroup? ProgramsGroup => FindLatestGroup() is { } group && Contains(group) ? group : null;

    /// <summary>Returns whether a group belongs to this job, unlike the ranks on threads of a <c>StrategyCheck</c>.</summary>
    public bool Contains(ProcessGroup group) => group.Communicator.Options.JobId == Options.JobId;

    /// <summary>Returns whether this trainer is in a call, so that a further call comes from one of its callbacks.</summary>
    public bool IsRunning(LaunchedTrainer trainer) => running == trainer;

    /// <summary>Gives a trainer the ranks until the result is disposed.</summary>
    /// <exception cref="InvalidOperationException">Another trainer has them.</exception>
    public IDisposable BeginCall(LaunchedTrainer trainer)
    {
        if (Interlocked.CompareExchange(ref running, trainer, null) is null) return new OnDispose(() => running = null);
        throw new InvalidOperationException(
            "another Trainer is using the launcher's ranks: await its call first, or give this one Strategy = new SingleProcess()");
    }

    /// <summary>Returns a new trainer's number, from 1, and frees the strategies of the models that the program has disposed.</summary>
    public async Task<int> AddAsync(LaunchedTrainer trainer)
    {
        foreach (LaunchedTrainer finished in trainers.FindAll(static earlier => earlier.IsModelDisposed))
        {
            trainers.Remove(finished);
            await finished.ReleaseAsync().ConfigureAwait(false);
        }

        trainers.Add(trainer);
        return ++trainerCount;
    }

    /// <summary>Waits until the other ranks have ended too, and leaves the job.</summary>
    public ValueTask LeaveAsync() => Group?.DisposeAsync() ?? ValueTask.CompletedTask;

    private static LaunchedJob CreateForProcess()
    {
        var job = new LaunchedJob(static () => LauncherEnvironment.Read())
        {
            Strategy = LaunchedStrategy.Read(),
            Precision = LaunchedStrategy.Precision,
            FindLatestGroup = static () => ProcessGroup.LatestJoined,
        };
        AppDomain.CurrentDomain.ProcessExit += (_, _) => job.LeaveAsync().AsTask().Block();
        return job;
    }
}
