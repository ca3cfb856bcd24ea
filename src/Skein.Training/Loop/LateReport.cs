using System.Diagnostics;
using Skein.Training.Callbacks;
using Skein.Training.Reports;
using Skein.Training.Strategies;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Loop;

/// <summary>
/// The report of a step whose loss and gradient norm are still on a GPU. Reading them in their own step would leave the GPU without work,
/// so the host <em>runs ahead</em>: it reads them once it has enqueued the next step's passes, just before that step's update.
/// </summary>
/// <remarks>
/// The host is therefore never two updates ahead, and a divergence ends the fit with the weights and the position of its step. Whatever
/// depends on a step's outcome calls <see cref="FitState.Settle"/> first: a validation, a checkpoint, a stop, and the end of an epoch.
/// </remarks>
internal sealed class LateReport
{
    private readonly StepOutcome outcome;
    private readonly Lazy<StepNumbers> numbers;
    private TimeSpan waited;

    /// <param name="info">The step, without its numbers.</param>
    /// <param name="outcome">Its outcome, without the loss.</param>
    /// <param name="read">Waits for the numbers. It is called once, on any thread.</param>
    public LateReport(StepInfo info, StepOutcome outcome, Func<StepNumbers> read)
    {
        this.outcome = outcome;
        numbers = new(() =>
        {
            long start = Stopwatch.GetTimestamp();
            StepNumbers result = read();
            waited = Stopwatch.GetElapsedTime(start);
            return result;
        });
        Info = info with { Unread = numbers };
    }

    /// <summary>The step. A callback that reads its loss or gradient norm waits for them.</summary>
    public StepInfo Info { get; set; }

    /// <summary>Whether a callback has read the numbers.</summary>
    public bool IsRead => numbers.IsValueCreated;

    /// <summary>Returns the GPU of which a fit's host may run ahead; null if it must read each step's numbers before the update.</summary>
    /// <param name="state">The trainer's state, with its optimizer and schedulers.</param>
    /// <param name="callbacks">The program's callbacks.</param>
    public static Device? FindGpu(TrainerState state, IEnumerable<ITrainerCallback> callbacks)
    {
        // Several ranks must confirm their collectives before each update, and an elastic job may copy its state before any step.
        if (state.Strategy is not (SingleProcess or DataParallel { WorldSize: 1 }) || state.Membership is not null) return null;
        if (state.Schedules.ReadsStepLoss || callbacks.Any(ActsBetweenSteps)) return null;
        Device[] devices = [.. state.Optimizer.Optimized.Select(static parameter => parameter.device).DistinctBy(static one => $"{one}")];
        return devices is [{ type: DeviceType.CUDA } gpu] ? gpu : null;
    }

    /// <summary>Waits for the numbers, adds them to the fit's tally, and calls its <see cref="IStepReporter"/>s.</summary>
    public void Deliver(FitState fit)
    {
        bool hasWaitedInOwnStep = IsRead;
        fit.Tally.Add(outcome with { Loss = numbers.Value.Loss }, Info.Samples);
        // As in a step that reads its loss at once, the wait for the GPU belongs to the backward pass.
        fit.Clock.Reassign(waited, StepPhase.Backward);
        StepInfo info = hasWaitedInOwnStep ? Info with { ComputeTime = Info.ComputeTime + waited } : Info;
        foreach (IStepReporter reporter in fit.Callbacks.OfType<IStepReporter>()) reporter.OnStepEnd(fit, info);
    }

    // Such a callback may save the model, which must have passed the check for divergence by then.
    private static bool ActsBetweenSteps(ITrainerCallback callback) =>
        new Action<FitContext>(callback.OnStepBoundary).Method.DeclaringType != typeof(ITrainerCallback);
}
