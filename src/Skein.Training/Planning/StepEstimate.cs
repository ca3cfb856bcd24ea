using Skein.Training.Backends;
using Skein.Training.Strategies.Pipeline;

namespace Skein.Training.Planning;

/// <summary>The time of a step and the bytes that a rank sends in it.</summary>
/// <param name="Seconds">Of the step.</param>
/// <param name="BubbleFraction">The part in which a pipeline's stage waits; 0 without one.</param>
/// <param name="BytesSent">By the rank that sends most.</param>
internal readonly record struct StepEstimate(double Seconds, double BubbleFraction, double BytesSent)
{
    private const double Element = 4;

    // A byte that a host sends, and the one that it receives meanwhile, occupy its processor like so many copies.
    private const double NetworkCopies = 6;

    // The two parts of a split backward pass take about equally long (Qi et al. 2023, section 2). Together they take 14% longer than the
    // whole pass, as measured by the benchmark `model-parallel bubble`.
    private const double SplitBackwardShare = 0.57;

    // Beyond so many micro-batches for each stage, a pipeline's time grows linearly.
    private const int MaxSimulatedRounds = 8;

    /// <summary>Adds up what each part of a step takes; a pipeline's by <see cref="PipelineSimulation"/>.</summary>
    /// <param name="profile">The model.</param>
    /// <param name="collectives">The ranks' communication.</param>
    /// <param name="plan">How they share the model.</param>
    /// <param name="chunks">The chunks of layers in their order, the loss behind the last.</param>
    /// <param name="overlaps">Whether communication runs beside the computation.</param>
    public static StepEstimate Of(
        ModelProfile profile, CollectiveCosts collectives, ParallelPlan plan, IReadOnlyList<LayerShare[]> chunks, bool overlaps)
    {
        PipelineCosts[] costs = [.. chunks.Select((chunk, index) => Costs(chunk, collectives, plan, isLast: index == chunks.Count - 1))];
        (double passes, double busy) = TimePasses(plan, costs);
        // Ranks that share cores: all the work has to get done, however well the stages fit into each other.
        int local = collectives.SpansHosts ? Math.Min(collectives.RanksPerHost, plan.Mesh.WorldSize) : plan.Mesh.WorldSize;
        bool hasOwnProcessor = profile.IsOnGpu || (collectives.SpansHosts && local == 1);
        double sharing = hasOwnProcessor ? 1 : Math.Max(1, (double)local * profile.Threads / profile.Cores);
        double afterPasses = 0;
        double bytes = 0;
        for (int stage = 0; stage < plan.Stages; stage++)
        {
            var update = new UpdateEstimate(profile, collectives, plan, Stage(chunks, plan, stage), overlaps);
            UpdateCost cost = update.Estimate();
            double sent = cost.BytesSent + PassBytes(collectives, plan, chunks, stage);
            double sending = collectives.SpansHosts && !profile.IsOnGpu ? NetworkCopies * sent * profile.CopySeconds : 0;
            afterPasses = Math.Max(afterPasses, (sharing * cost.Computing) + Math.Max(cost.Waiting, sending));
            bytes = Math.Max(bytes, sent);
        }

        double bubble = plan.Schedule is null ? 0 : 1 - (busy / passes);
        return new StepEstimate(Math.Max(passes, busy * sharing) + afterPasses, bubble, bytes);
    }

    /// <summary>Returns the duration of all micro-batches' passes, and the mean time that a stage works on them.</summary>
    private static (double Duration, double Busy) TimePasses(ParallelPlan plan, PipelineCosts[] costs)
    {
        double busy = plan.MicroBatches * costs.Sum(static one => one.Forward + one.BackwardInput + one.BackwardWeight) / plan.Stages;
        if (plan.Schedule is not { } schedule) return (busy, busy);
        int max = MaxSimulatedRounds * plan.Stages;
        if (plan.MicroBatches <= max) return (Simulate(plan.MicroBatches), busy);
        return (LinearCost.Through(max / 2, Simulate(max / 2), max, Simulate(max)).At(plan.MicroBatches), busy);

        double Simulate(int microBatches) => PipelineSimulation.Run(schedule, plan.Stages, microBatches, costs).Duration;
    }

    private static LayerShare[] Stage(IReadOnlyList<LayerShare[]> chunks, ParallelPlan plan, int stage) =>
        [.. chunks.Where((_, chunk) => chunk % plan.Stages == stage).SelectMany(static chunk => chunk)];

    private static double CountWeightBytes(ParallelPlan plan, LayerShare[] layers) =>
        (Element * ModelProfile.Elements(layers.Select(static share => share.Layer), plan.Tensor))
        + layers.Sum(static share => share.Layer.FrozenBytes);

    private static PipelineCosts Costs(LayerShare[] chunk, CollectiveCosts collectives, ParallelPlan plan, bool isLast)
    {
        double forward = chunk.Sum(static layer => layer.Forward) + Exchanged(false);
        double backward = chunk.Sum(static layer => layer.Backward) + Exchanged(true);
        double gathered = GathersInPasses(plan) ? Time(CollectiveKind.AllGather, MeshShape.Data, CountWeightBytes(plan, chunk)) : 0;
        double message = isLast ? 0 : Time(CollectiveKind.SendReceive, MeshShape.Pipeline, Output(chunk));
        bool splits = plan.Schedule is { SplitsBackward: true };
        double ofInputs = splits ? SplitBackwardShare * backward : backward;
        double ofWeights = splits ? SplitBackwardShare * backward : 0;
        return new PipelineCosts(forward + gathered, ofInputs + gathered, ofWeights, message);

        double Exchanged(bool inBackward) => chunk.SelectMany(static layer => layer.Collectives)
            .Where(collective => collective.InBackward == inBackward)
            .Sum(collective => Time(collective.Kind, MeshShape.Tensor, collective.Bytes));

        double Time(CollectiveKind kind, string axis, double bytes) =>
            collectives.Along(plan.Mesh, axis).Seconds(kind, plan.Mesh[axis], bytes);
    }

    // A stage's passes are of different micro-batches, so that each needs its parameters anew.
    private static bool GathersInPasses(ParallelPlan plan) => plan.Zero == ZeroStage.Parameters && plan.Schedule is not null;

    private static double Output(LayerShare[] chunk) => chunk[^1].Layer.OutputBytes * chunk[^1].Samples;

    /// <summary>
    /// Returns the bytes that a stage sends in all micro-batches: messages to its chunks' neighbours, the collectives of tensor-parallel
    /// ranks, and what passes gather.
    /// </summary>
    private static double PassBytes(CollectiveCosts collectives, ParallelPlan plan, IReadOnlyList<LayerShare[]> chunks, int stage)
    {
        double sent = 0;
        for (int chunk = stage; chunk < chunks.Count; chunk += plan.Stages)
        {
            sent += chunks[chunk].SelectMany(static layer => layer.Collectives)
                .Sum(collective => CountSent(collective.Kind, MeshShape.Tensor, collective.Bytes));
            if (chunk < chunks.Count - 1) sent += Output(chunks[chunk]);
            if (chunk > 0) sent += Output(chunks[chunk - 1]);
            if (!GathersInPasses(plan)) continue;
            sent += 2 * CountSent(CollectiveKind.AllGather, MeshShape.Data, CountWeightBytes(plan, chunks[chunk]));
        }

        return sent * plan.MicroBatches;

        double CountSent(CollectiveKind kind, string axis, double bytes) =>
            CollectiveVolume.BytesSent(kind, plan.Mesh[axis], bytes, collectives.Along(plan.Mesh, axis).SharedMemory);
    }
}
