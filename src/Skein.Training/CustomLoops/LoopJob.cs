using System.Diagnostics.CodeAnalysis;
using System.Runtime.ExceptionServices;
using System.Runtime.InteropServices;
using Skein.Collectives.Primitives;
using Skein.Collectives.Rendezvous;
using Skein.Core;
using Skein.Training.Callbacks;
using Skein.Training.Checkpointing;
using Skein.Training.CustomLoops.Check;
using Skein.Training.Elastic;
using Skein.Training.Loop;
using Skein.Training.Strategies;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Connects one rank of a <see cref="DistributedLoop"/> to its job: joins the other ranks, regroups after a failure, and ends the job. It
/// also holds the state that outlives a <em>generation</em>, a period with a fixed set of ranks.
/// </summary>
/// <remarks>
/// A <see cref="Supervisor"/> forms the process group of each generation, and normally calls the training code. Here the user's program has
/// the control instead. So the supervisor runs in a background task, and takes turns with the program's thread:
/// 1. The supervisor forms a group and starts a <see cref="LoopGeneration"/>, which wakes the program's thread in <see cref="Join"/>.
/// 2. The program trains, while the supervisor waits for that generation to end.
/// 3. When a rank is lost or wants to join, <see cref="MustRegroup"/> is set. The program's code runs on without effect until the end of
///    its current iteration.
/// 4. There, <see cref="Regroup"/> ends the generation, and waits while the supervisor repeats step 1.
/// 5. The restored state may be in an outer loop, so the program first leaves its inner loops (<see cref="IsUnwinding"/>).
/// <see cref="Complete"/> and <see cref="Fail"/> end the last generation.
/// </remarks>
internal sealed class LoopJob(DistributedLoopOptions options) : IDisposable
{
    private readonly FitControl control = new();
    private readonly HashSet<string> printedLines = [];
    private readonly ProcessGroupOptions groupOptions = options.Group ?? LauncherEnvironment.Read();
    // Completed by the supervisor's task, to wake the program's thread.
    private TaskCompletionSource<LoopGeneration> nextGeneration = new(TaskCreationOptions.RunContinuationsAsynchronously);
    private Supervisor? supervisor;
    private Task supervisorTask = Task.CompletedTask;
    private LoopSignals? signals;
    // The reason for MustRegroup; null if the ranks pause for new ranks.
    private PeerLostException? peerLoss;
    private LoopGeneration? current;
    // The exception whose catch block the program runs in, as when it trains again with a smaller batch; or 0.
    private nint handledException = Marshal.GetExceptionPointers();

    /// <summary>Whether the caller runs in a <c>finally</c> block because of an exception, rather than after a <c>break</c>.</summary>
    public bool IsExceptionInFlight => Marshal.GetExceptionPointers() is not 0 and var thrown && thrown != handledException;

    public LoopModels Models { get; } = new();

    public LoopPosition Position { get; } = new();

    public ExtraState Extra { get; } = new();

    public LoopGradients Gradients => field ??= new(this);

    public GatheredGradients Gathers => field ??= new(this);

    /// <summary>Reduces the gradients of the program's own backward passes.</summary>
    public ProgramBackward Backward { get; set; } = null!;

    /// <summary>Runs the calls of <c>Step</c> and <c>Backward</c>.</summary>
    public LoopSteps Steps { get; set; } = null!;

    /// <summary>Counts the program's own optimizer steps.</summary>
    public ProgramUpdates Updates { get; set; } = null!;

    /// <summary>Whether the models hold gradients that a later step is going to apply, and that a saved state would lose.</summary>
    public bool IsAccumulating => !Updates.AreGradientsStale && Models.HaveGradients;

    public ProgramReview Review => field ??= new(this);

    public LoopLocalSteps LocalSteps => field ??= new(this);

    public LoopData Data => field ??= new(this);

    public WholeModels WholeModels => field ??= new(this);

    /// <summary>The program's metrics that have not been recorded with a step yet.</summary>
    public LoggedMetrics Metrics { get; } = new();

    public LoopPrecision Precision => field ??= new LoopPrecision(this, options.MixedPrecision);

    public LoopKernels Kernels => field ??= new(this);

    public LoopGpu Gpu => field ??= new(this);

    /// <summary>Whether the program has passed its own options for the process group.</summary>
    public bool HasOwnGroup => options.Group is not null;

    /// <inheritdoc cref="DistributedLoopOptions.Prefetch"/>
    public bool Prefetches => options.Prefetch;

    /// <summary>Whether the program has passed its own checkpoint options.</summary>
    public bool HasOwnCheckpoints => options.Checkpoints is not null;

    public CheckpointOptions? Checkpoints { get; set; }

    /// <summary>The copies of the files of <c>Save</c>; null without a run directory, in a check, and at a site.</summary>
    public SavedFiles? SavedFiles { get; private set; }

    /// <summary>Steers and records the loop under <c>skein launch --check</c>; null otherwise.</summary>
    public LoopProbe? Probe { get; private set; }

    /// <summary>The loop's part in a federation; null unless the program is a site.</summary>
    public ILoopSite? Site { get; private set; }

    /// <summary>The current generation.</summary>
    public LoopGeneration Generation => current!;

    /// <summary>The process group of the current generation.</summary>
    public ProcessGroup Group => Generation.Group;

    public bool IsElastic => groupOptions.Elastic is not null;

    /// <summary>Whether this process replaces a failed process, or the job has had an earlier generation.</summary>
    public bool IsLateJoiner => groupOptions.Restarts > 0 || Group.Generation > 0;

    /// <summary>Whether this process has been part of an earlier generation.</summary>
    public bool HasRegrouped { get; private set; }

    /// <summary>Whether the generation is over, so that <see cref="Regroup"/> must be called at the next iteration boundary.</summary>
    public bool MustRegroup { get; private set; }

    /// <summary>
    /// Whether the ranks have regrouped, but the program must still leave some inner loops to get back to the restored position.
    /// </summary>
    public bool IsUnwinding { get; set; }

    /// <summary>Whether the program's current code will be repeated after a rollback, and so must have no effect.</summary>
    public bool IsRecovering => MustRegroup || IsUnwinding;

    /// <inheritdoc cref="DistributedLoop.IsMain"/>
    public bool IsMain
    {
        get
        {
            MayMainBeWriting |= Position.Current.Depth == 0 && Generation.Steps > 0;
            return Group.Rank == 0 && Probe is null && !IsRecovering && !Position.IsFastForwarding;
        }
    }

    /// <summary>Whether the program has asked for the main rank after a loop, and the ranks have not met at a boundary since.</summary>
    public bool MayMainBeWriting { get; set; }

    /// <summary>Whether this process was rank 0 of the previous generation.</summary>
    public bool WasMain { get; private set; }

    public bool HasEnded { get; private set; }

    /// <summary>Starts the supervisor, and waits until it has joined the other ranks in the first generation.</summary>
    public void Join()
    {
        RefuseServers();
        Probe = LoopProbe.Create(this);
        Site = Probe is null ? SiteLoader.Find(this, options) : null;
        if (Site is not null) options = options with { Strategy = null, Checkpoints = null };
        var launched = LaunchedStrategy.Read();
        Func<ProcessGroup, Strategy> createStrategy = options.Strategy ?? (launched ?? new LaunchedStrategy()).Create;
        if (Probe is not null) createStrategy = LoopProbe.KeepExact(createStrategy);
        Checkpoints = Probe is null ? options.Checkpoints ?? LauncherCheckpoints.ReadNext() : Probe.CreateCheckpoints();
        if (Checkpoints is not null && Probe is null && Site is null) SavedFiles = SavedFiles.Find(Checkpoints);
        if (Checkpoints is not null && HostProcess.HandlesSignals) signals = new LoopSignals(control.RequestCheckpoint);
        CancellationToken token = signals?.Token ?? default;
        GenerationLog? log = IsElastic ? new GenerationLog(GenerationLog.Print) : null;
        supervisor = new Supervisor(groupOptions, control, log) { CheckpointOptions = Checkpoints };
        supervisorTask = Task.Run(() => supervisor.RunAsync(RunGenerationAsync, token), CancellationToken.None);
        try
        {
            WaitForGeneration();
        }
        catch
        {
            Dispose();
            throw;
        }

        if (options.Strategy is not null && launched is not null) Warn("--strategy has no effect: the program sets its own Strategy");
        if (options.Checkpoints is not null && LauncherCheckpoints.AreRequested)
        {
            Warn("the launcher's checkpoint options have no effect: the program sets its own Checkpoints");
        }

        Task<bool> RunGenerationAsync()
        {
            ProcessGroup group = supervisor.Group!;
            // Processes that wait to join make the current ranks pause.
            control.ReadPause = () => IsElastic && group.HasNewcomers ? ControlRequests.Resize : ControlRequests.None;
            return supervisor.FitAsync(new LoopGeneration(this, group, createStrategy, nextGeneration), token);
        }
    }

    /// <summary>Gives every host the files of <c>Save</c>, so that each rank can load them. Collective.</summary>
    public void RestoreSavedFiles()
    {
        if (SavedFiles is null) return;
        if (Group.LocalRank == 0) SavedFiles.Restore();
        Group.Barrier();
        // Two nodes on one host may have different working folders.
        if (Group.LocalRank > 0) SavedFiles.Restore();
        // The next Save must not replace the list while a rank reads it.
        Group.Barrier();
    }

    /// <summary>Does <see cref="RestoreSavedFiles"/> if another host may have written them. Collective.</summary>
    public void ShareSavedFiles()
    {
        if (Group.SpansHosts) RestoreSavedFiles();
    }

    /// <summary>Called while the program runs normally. After an <c>await</c>, it may be inside another <c>catch</c> block.</summary>
    public void RecordHandledException() => handledException = Marshal.GetExceptionPointers();

    /// <summary>Writes a warning on the main rank, once.</summary>
    public void Warn(string message) => WriteOnce($"warning: {message}");

    /// <summary>Writes a note on the main rank, once.</summary>
    public void Inform(string message) => WriteOnce($"note: {message}");

    /// <summary>
    /// Ends a job whose checkpoint does not fit the program. Naming a checkpoint is the way to accept the difference, and then this only
    /// warns. So it does in a check, which reports the difference itself.
    /// </summary>
    public void RefuseResume(string problem)
    {
        if (Checkpoints is not { ResumeFrom: null } checkpoints || Probe is not null)
        {
            Warn(problem);
            return;
        }

        Fail(StopExit.Refuse(
            $"cannot resume from {checkpoints.Storage.Name}: {problem}. To start a new run, choose another --run-dir. To continue from "
            + $"the checkpoint anyway, name it in {nameof(CheckpointOptions)}.{nameof(CheckpointOptions.ResumeFrom)}"));
    }

    /// <summary>Handles a failed collective. An elastic job regroups after losing a rank; any other failure ends the job.</summary>
    public void HandleFailure(SkeinException error)
    {
        if (MustRegroup) return;
        if (error is CollectiveMismatchException && Generation.Strategy.Layout.ForwardIsCollective)
        {
            string remedy = "Under ZeRO stage 3, every rank must call the model equally often: call it on all ranks, or use --zero 2";
            Fail(new CollectiveMismatchException($"{error.Message}. {remedy}", error));
        }

        if (IsElastic && error is PeerLostException lost) RequireRegroup(lost);
        else Fail(error);
    }

    /// <summary>Ends the generation at a boundary that all ranks have reached, so that new ranks can join.</summary>
    public void Pause() => RequireRegroup(null);

    /// <summary>Ends the generation, which gives this rank's state to the supervisor, and waits for the next generation.</summary>
    public void Regroup()
    {
        nextGeneration = new(TaskCreationOptions.RunContinuationsAsynchronously);
        WasMain = Group.Rank == 0;
        Generation.End(peerLoss, isLast: false);
        WaitForGeneration();
        HasRegrouped = true;
        MustRegroup = false;
        IsUnwinding = true;
    }

    /// <summary>Ends the job with an error, after the supervisor has saved whatever it can.</summary>
    [DoesNotReturn]
    public void Fail(Exception error)
    {
        if (!HasEnded)
        {
            Generation.End(error, isLast: true);
            WaitForSupervisor();
        }

        ExceptionDispatchInfo.Throw(error);
    }

    /// <summary>Ends a job that has completed.</summary>
    public void Complete()
    {
        supervisor!.MarkModelStored();
        Generation.End(null, isLast: true);
        WaitForSupervisor();
    }

    public void Dispose()
    {
        if (!HasEnded && current is not null)
        {
            // The supervisor's error is swallowed, because the program's exception is the one to report.
            HasEnded = true;
            current.End(new InvalidOperationException("the program has failed"), isLast: true);
            supervisorTask.ContinueWith(static done => done.Exception, TaskScheduler.Default).Block();
        }

        supervisor?.DisposeAsync().AsTask().Block();
        supervisor = null;
        signals?.Dispose();
        Backward.Dispose();
        Precision.Dispose();
        Kernels.Dispose();
        Gpu.Dispose();
    }

    // The launcher cannot know that the program has no Trainer, and would report the unused servers only after the training.
    private static void RefuseServers()
    {
        if (!LaunchedStrategy.HasServers) return;
        throw StopExit.Refuse(
            $"--servers cannot serve a {nameof(DistributedLoop)}, whose ranks step their own optimizers: remove it, and on a slow network "
            + "use --strategy auto");
    }

    private void WriteOnce(string line)
    {
        if (Group.Rank == 0 && printedLines.Add(line)) HostProcess.WriteLine(line);
    }

    private void RequireRegroup(PeerLostException? cause)
    {
        MustRegroup = true;
        peerLoss = cause;
        if (cause is not null) Models.AbandonShards();
    }

    private void WaitForGeneration()
    {
        // If the supervisor ends instead of starting a generation, its error is thrown here.
        if (Task.WhenAny(nextGeneration.Task, supervisorTask).Block() == supervisorTask) WaitForSupervisor();
        current = nextGeneration.Task.Block();
    }

    private void WaitForSupervisor()
    {
        HasEnded = true;
        try
        {
            supervisorTask.Block();
        }
        catch (OperationCanceledException stop)
        {
            // Clean up here, because an exception that the program does not catch ends the process before any finally block runs.
            bool isMain = supervisor!.Group?.Rank is 0 or null;
            Dispose();
            StopExit.Report(stop, isMain, isInterrupt: signals?.IsInterrupted == true);
            throw;
        }
    }
}
