using System.Diagnostics;
using Skein.ParameterServer;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>Sends a worker's gradients to the servers, during the backward pass and after it. Not thread-safe.</summary>
/// <param name="model">The worker's model.</param>
/// <param name="served">Its parameters, which are open.</param>
/// <param name="isSynchronous">Whether the servers add up all workers' gradients before they update.</param>
/// <param name="addWait">Receives the duration of each wait.</param>
internal sealed class GradientPushes(nn.Module model, ServedParameters served, bool isSynchronous, Action<TimeSpan> addWait) : IDisposable
{
    private EarlyGradients? early;
    private long clock = served.Client!.StartClock;

    /// <inheritdoc cref="ParameterServerOptions.Overlap"/>
    public required bool Overlaps { get; init; }

    /// <summary>Names the pushes of an elastic job; otherwise null.</summary>
    public ElasticWork? Elastic { get; init; }

    /// <summary>Makes the servers expect this worker's pushes again, and forget any request to stop.</summary>
    public void Resume() => served.Client!.Return(clock);

    /// <summary>Runs a step's passes, and returns its outcome with the parameters whose gradients are already sent.</summary>
    public (StepOutcome Own, IReadOnlySet<int> SentAhead) Backward(TrainingStep step)
    {
        // A layer that is computed again during the backward pass would pull rows then, and a probed LoRA base looks trainable.
        if (!Overlaps || served.Embeddings.Count > 0 || step.Probe is not null) return (step.BackwardMeasured(1), new HashSet<int>());
        early ??= new EarlyGradients(model, served.Held!, served.Client!);
        IReadOnlySet<int> sent;
        StepOutcome local;
        try
        {
            local = step.Backward(1, early.Begin);
        }
        finally
        {
            long start = Stopwatch.GetTimestamp();
            sent = early.End();
            addWait(Stopwatch.GetElapsedTime(start));
        }

        step.Batch?.LocalNorm.Measure(step, local);
        return (local, sent);
    }

    /// <summary>Pushes one step's gradients, and pulls the parameters into the model.</summary>
    /// <param name="step">Supplies the clipping limits.</param>
    /// <param name="gradients">One for each of <see cref="HeldParameters.All"/>.</param>
    /// <param name="rows">Those of tables.</param>
    /// <param name="learningRate">The step's.</param>
    /// <param name="local">What this worker found.</param>
    /// <param name="weight">This push's part of the weight by which the servers divide a global batch's gradient.</param>
    /// <param name="sentAhead">See <see cref="StepPush.SentAhead"/>.</param>
    public StepOutcome PushPull(
        TrainingStep step, IReadOnlyList<ParameterMemory> gradients, IReadOnlyList<RowGradients> rows, double learningRate,
        StepOutcome local, double weight, IReadOnlySet<int> sentAhead)
    {
        bool addsUpToMean = isSynchronous && !step.IsSum;
        var push = new StepPush
        {
            Clock = clock++,
            LearningRate = learningRate,
            Loss = local.Loss,
            Weight = addsUpToMean ? null : weight,
            IsPartOfBatch = true,
            MaxNorm = step.MaxNorm,
            MaxValue = step.MaxValue,
            Stop = local.Stop,
            Work = Elastic?.ConsumePushId(),
            Gradients = gradients,
            SentAhead = sentAhead,
            Rows = rows,
        };
        long start = Stopwatch.GetTimestamp();
        PullAnswer answer = served.PushPull(push);
        addWait(Stopwatch.GetElapsedTime(start));
        return isSynchronous ? new StepOutcome((float)answer.Loss, answer.Stop, addsUpToMean ? 1 : (float)answer.Weight) : local;
    }

    /// <summary>Removes the backward hooks, because the model's parameters may change.</summary>
    public void RemoveHooks()
    {
        early?.Dispose();
        early = null;
    }

    public void Dispose() => RemoveHooks();
}
