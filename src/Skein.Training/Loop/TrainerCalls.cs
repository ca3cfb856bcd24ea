using System.Runtime.InteropServices;
using Skein.ParameterServer;
using Skein.Training.Launched;
using Skein.Training.LibTorch.Cuda;
using Skein.Training.Losses;

namespace Skein.Training.Loop;

/// <summary>
/// Runs a trainer's fits, evaluations and predictions on a dedicated thread. It connects them to the launcher's stop signals, and tells the
/// other ranks why this rank has failed.
/// </summary>
internal sealed class TrainerCalls(TrainerState state)
{
    /// <summary>The name of a call that fits.</summary>
    public const string FitName = "train";

    private bool hasReportedFailure;
    private bool usesLauncher;

    /// <summary>Connects the calls to the launcher's ranks; null without a launcher.</summary>
    public LaunchedTrainer? Launched { get; set; }

    /// <summary>
    /// Runs a fit. A trainer without checkpoint options gets those of the launcher, unless an <c>ElasticTrainer</c> or one of Skein's jobs
    /// has already applied them.
    /// </summary>
    public Task<T> Fit<T>(Func<CancellationToken, T> body, CancellationToken cancellationToken)
    {
        bool hasApplied = state.Membership is not null && Launched is not { IsElastic: true };
        if (!hasApplied && state.Checkpoints.Options is null && LauncherCheckpoints.ForNextTrainer() is { } options)
        {
            (state.Checkpoints.Options, usesLauncher) = (options, true);
        }

        return Run(FitName, body, cancellationToken);
    }

    /// <summary>
    /// Runs any call on a new thread with the given name. With the launcher's checkpoints, a stop signal saves and cancels the call.
    /// </summary>
    public Task<T> Run<T>(string name, Func<CancellationToken, T> body, CancellationToken cancellationToken)
    {
        if (!usesLauncher) return Start(cancellationToken);
        return LauncherCheckpoints.RunAsync(Start, () => state.Control.RequestCheckpoint(), () => state.Strategy.IsMain, cancellationToken);

        Task<T> Start(CancellationToken token) => Launched?.RunAsync(name, () => StartThread(token), token) ?? StartThread(token);

        Task<T> StartThread(CancellationToken token) =>
            TrainingThread.Run($"skein-{name}-{state.Strategy.Rank}", () => RunGuarded(body, token));
    }

    private T RunGuarded<T>(Func<CancellationToken, T> body, CancellationToken cancellationToken)
    {
        // The program has caught the last call's error and continues, so withdraw that failure report.
        if (hasReportedFailure) state.Strategy.Others.ExplainLeaving(null);
        hasReportedFailure = false;
        CurrentGpu.Select(state.Device);
        using IDisposable? exact = Cudnn.UseFloat32(state.Device);
        // The program may later shuffle or split its data, which needs the same random numbers on all ranks.
        using IDisposable? generator = state.RandomPerRank ? DeviceGenerator.Preserve() : null;
        using IDisposable? deadline = Preemption.StartDeadline(state, cancellationToken);
        try
        {
            return LabelGuard.Run(state.Device, () => body(cancellationToken));
        }
        catch (CollectiveMismatchException error)
            when (state.Strategy is { Traits.MismatchRemedy: { } remedy, Layout.ForwardIsCollective: true })
        {
            throw new CollectiveMismatchException($"{error.Message}. {remedy}", error);
        }
        catch (SkeinException error) when (error is PeerLostException or CollectiveTimeoutException or ParameterServerException)
        {
            if (Preemption.SaveAlone(state, error, cancellationToken) is { } saved) throw saved;
            throw;
        }
        catch (Exception error) when (error is not (SkeinException or OperationCanceledException))
        {
            var outOfMemory =
                error is ExternalException ? DeviceOutOfMemoryException.From(error, $"{state.Device}", state.MemoryRemedy) : null;
            // Otherwise the other ranks would only see that this one is gone.
            state.Strategy.Others.ExplainLeaving(outOfMemory ?? error);
            hasReportedFailure = true;
            if (outOfMemory is not null) throw outOfMemory;
            throw;
        }
    }
}
