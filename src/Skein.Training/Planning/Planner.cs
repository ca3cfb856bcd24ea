namespace Skein.Training.Planning;

/// <summary>
/// Predicts the cost of parallelization plans from a <see cref="ModelProfile"/> without running them. It uses analytical formulas over
/// measured layers, following Narayanan et al. 2021 ("Efficient large-scale language model training on GPU clusters using Megatron-LM",
/// section 3) and Zheng et al. 2022 ("Alpa").
/// </summary>
/// <remarks>
/// A step's time is the sum of computation, communication and the optimizer update. Pipelines are simulated with their schedule and the
/// measured layer times. Between hosts, or if cores are idle, communication overlaps the passes.
/// </remarks>
internal static class Planner
{
    /// <summary>How many times as fast a pipeline must be predicted to come first. Its predictions are the most optimistic ones.</summary>
    private const double PipelineMargin = 1.7;

    /// <summary>
    /// Ranks plans: first those that fit in memory, fastest first but for <see cref="PipelineMargin"/>, then the rest, smallest first.
    /// </summary>
    internal static IReadOnlyList<PlanPrediction> Order(IEnumerable<PlanPrediction> predictions, double memoryBytes) =>
    [
        .. predictions.OrderBy(prediction => prediction.MemoryBytes <= memoryBytes ? 0 : 1)
            .ThenBy(prediction => prediction.MemoryBytes <= memoryBytes ? PenalizePipeline(prediction) : prediction.MemoryBytes)
            // Of equally fast ones the smaller.
            .ThenBy(static prediction => prediction.MemoryBytes),
    ];

    /// <summary>Predicts the memory use, traffic and speed of one parallelization plan.</summary>
    /// <exception cref="ArgumentException">The model cannot be cut into as many chunks as the plan has.</exception>
    public static PlanPrediction Predict(ModelProfile profile, CollectiveCosts collectives, ParallelPlan plan, int batchSize) =>
        Predict(profile, collectives, plan, batchSize, PredictMemory(profile, collectives, plan, batchSize));

    /// <summary>Predicts the traffic and speed of a plan whose memory is known.</summary>
    internal static PlanPrediction Predict(
        ModelProfile profile, CollectiveCosts collectives, ParallelPlan plan, int batchSize, double memoryBytes)
    {
        LayerShare[][] chunks = Cut(profile, plan, (double)plan.CountShare(batchSize) / plan.MicroBatches);
        StepEstimate step = StepEstimate.Of(profile, collectives, plan, chunks, Overlaps(profile, collectives, plan));
        return new PlanPrediction(plan, memoryBytes, step.BubbleFraction, step.BytesSent, step.Seconds, batchSize / step.Seconds);
    }

    /// <summary>Predicts the largest peak memory of any rank.</summary>
    internal static double PredictMemory(ModelProfile profile, CollectiveCosts collectives, ParallelPlan plan, int batchSize)
    {
        LayerShare[][] chunks = Cut(profile, plan, Math.Ceiling((double)plan.CountShare(batchSize) / plan.MicroBatches));
        bool overlaps = Overlaps(profile, collectives, plan);
        return Enumerable.Range(0, plan.Stages).Max(stage =>
            MemoryEstimate.Of(profile, plan, stage, [.. chunks.Where((_, chunk) => chunk % plan.Stages == stage)], overlaps));
    }

    private static double PenalizePipeline(PlanPrediction prediction) =>
        prediction.StepSeconds * (prediction.Plan.Stages > 1 ? PipelineMargin : 1);

    // As the strategies decide: there is nothing to gain where ranks keep all cores of one host busy.
    private static bool Overlaps(ModelProfile profile, CollectiveCosts collectives, ParallelPlan plan) =>
        collectives.SpansHosts || profile.Cores > plan.Mesh.WorldSize;

    private static LayerShare[][] Cut(ModelProfile profile, ParallelPlan plan, double samples)
    {
        IReadOnlyList<LayerProfile[]> cut = PlanCandidates.Chunks(profile, plan.Stages, plan.Schedule?.Chunks ?? 1)
            ?? throw new ArgumentException(
                $"the model's {profile.Layers.Count} layers cannot be split into the pipeline stages of the plan {plan}", nameof(plan));
        return [.. cut.Select((layers, index) => (index == cut.Count - 1 ? layers.Append(profile.Loss) : layers)
            .Select(Share).ToArray())];

        LayerShare Share(LayerProfile layer) =>
            new(layer, samples, plan.Tensor) { IsRecomputed = plan.Recomputes && !ReferenceEquals(layer, profile.Loss) };
    }
}
