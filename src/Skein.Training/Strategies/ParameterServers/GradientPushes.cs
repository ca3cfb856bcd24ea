using Skein.ParameterServer.Client;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.ParameterServers;

/// <summary>Pushes a worker's gradients to the parameter servers, during the backward pass and after it. Not thread-safe.</summary>
/// <param name="model">The worker's model.</param>
/// <param name="served">The worker's copy of the servers' parameters, which must already be connected.</param>
/// <param name="isSynchronous">Whether the servers sum all workers' gradients before they update.</param>
/// <param name="addWait">Receives the duration of each wait.</param>
internal sealed class GradientPushes(nn.Module model, ServedParameters served, bool isSynchronous, Action<TimeSpan> addWait) : IDisposable
{
    // The backward hooks that send each bucket of gradients as soon as it is complete.
    private EarlyGradients? early;

    // The number of steps that this worker has pushed.
    private long clock = served.Client!.StartClock;

    /// <inheritdoc cref="ParameterServerOptions.Overlap"/>
    public required bool Overlaps { get; init; }

    /// <summary>Supplies the ids of an elastic job's pushes; null in other jobs.</summary>
    public ElasticWork? Elastic { get; init; }

    /// <summary>Makes the servers expect this worker's pushes again, and forget any request to stop.</summary>
    public void Resume() => served.Client!.Return(clock);

    /// <summary>
    /// Runs a step's forward and backward passes. Returns the local outcome, and the indices of the parameters whose gradients were already
    /// sent.
    /// </summary>
    public (StepOutcome Local, IReadOnlySet<int> SentAhead) Backward(TrainingStep step)
    {
        // With remote embeddings, a recomputed layer would pull rows over the same connection during the backward pass. While the LoRA
        // probe runs, the frozen base model looks trainable.
        bool sendsEarly = Overlaps && served.Embeddings.Count == 0 && step.Probe is null;
        if (!sendsEarly) return (step.BackwardMeasured(1), new HashSet<int>());
        early ??= new EarlyGradients(model, served.Held!, served.Client!);
        IReadOnlySet<int> sent;
        StepOutcome local;
        try
        {
            local = step.Backward(1, early.Begin);
        }
        finally
        {
            using (new CommunicationTimer(addWait)) sent = early.End();
        }

        step.Batch?.LocalNorm.Measure(step, local);
        return (local, sent);
    }

    /// <summary>Pushes one step's gradients, and pulls the parameters into the model.</summary>
    /// <param name="step">The step, which has the clipping limits.</param>
    /// <param name="gradients">The gradient of each parameter in <see cref="HeldParameters.All"/>.</param>
    /// <param name="rows">The gradients of embedding rows.</param>
    /// <param name="learningRate">The step's learning rate.</param>
    /// <param name="local">This worker's loss and stop request.</param>
    /// <param name="weight">This push's part of the total weight, by which the servers divide the global batch's gradient.</param>
    /// <param name="sentAhead">See <see cref="StepPush.SentAhead"/>.</param>
    public StepOutcome PushPull(
        TrainingStep step, IReadOnlyList<ParameterMemory> gradients, IReadOnlyList<RowGradients> rows, double learningRate,
        StepOutcome local, double weight, IReadOnlySet<int> sentAhead)
    {
        // With a mean loss, the synchronous workers' gradients already sum to the global mean, so the servers need no weight.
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
        using var timer = new CommunicationTimer(addWait);
        PullAnswer answer = served.PushPull(push);
        if (!isSynchronous) return local;
        return new StepOutcome((float)answer.Loss, answer.Stop, addsUpToMean ? 1 : (float)answer.Weight);
    }

    /// <summary>Removes the backward hooks, because the model's parameters may change.</summary>
    public void RemoveHooks()
    {
        early?.Dispose();
        early = null;
    }

    public void Dispose() => RemoveHooks();
}
