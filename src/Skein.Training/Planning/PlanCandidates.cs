using Skein.Training.Strategies.Pipeline;

namespace Skein.Training.Planning;

/// <summary>Enumerates the parallelization plans for a model and a number of ranks.</summary>
/// <remarks>
/// It tries every factorization of the ranks into data, pipeline and tensor-parallel sizes, with each ZeRO stage. Pipelines use the
/// <c>1f1b</c>, <c>interleaved:2</c> or <c>zero-bubble</c> schedule, with 1, 2 or 4 micro-batches per stage. GPipe is omitted because 1F1B
/// is as fast and never uses more memory.
/// </remarks>
internal static class PlanCandidates
{
    // Fewer than stages leave some without work for most of the time, more than four for each stage gain little: with four,
    // 1f1b waits for less than a fifth of a step.
    private static readonly int[] MicroBatchesPerStage = [1, 2, 4];

    /// <summary>
    /// Returns every valid combination of mesh, ZeRO stage and pipeline schedule, and the rejected plans with their reasons.
    /// </summary>
    /// <param name="profile">The model.</param>
    /// <param name="workers">Ranks, 1 or more.</param>
    /// <param name="batchSize">Samples in each step over all ranks, 1 or more.</param>
    /// <remarks>
    /// GPipe is left out: it takes as long as 1F1B, and never less memory. So is the zero-bubble schedule with tensor-parallel
    /// ranks, whose layers compute both parts of a backward pass at once.
    /// </remarks>
    public static (IReadOnlyList<ParallelPlan> Possible, IReadOnlyList<ImpossiblePlan> Impossible) Of(
        ModelProfile profile, int workers, int batchSize) => Of(profile, workers, batchSize, allowsUnevenShares: false);

    /// <summary>Lists the plans of a job whose data-parallel ranks may take shares of the batch that differ by one sample.</summary>
    internal static (IReadOnlyList<ParallelPlan> Possible, IReadOnlyList<ImpossiblePlan> Impossible) Of(
        ModelProfile profile, int workers, int batchSize, bool allowsUnevenShares)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(workers, 1);
        ArgumentOutOfRangeException.ThrowIfLessThan(batchSize, 1);
        var possible = new List<ParallelPlan>();
        var impossible = new List<ImpossiblePlan>();
        foreach (MeshShape mesh in Meshes(workers))
        {
            if (Refuse(profile, mesh, batchSize, allowsUnevenShares) is { } reason)
            {
                impossible.Add(new ImpossiblePlan(new ParallelPlan(mesh), reason));
                continue;
            }

            foreach (ZeroStage? zero in Stages(mesh))
            {
                if (!profile.MayBeDivided && zero == ZeroStage.Parameters)
                {
                    var plan = new ParallelPlan(mesh, zero);
                    impossible.Add(new ImpossiblePlan(plan, "evaluation needs the whole model on one worker"));
                    continue;
                }

                if (mesh[MeshShape.Pipeline] == 1)
                {
                    possible.Add(new ParallelPlan(mesh, zero));
                    continue;
                }

                int stages = mesh[MeshShape.Pipeline], share = batchSize / mesh[MeshShape.Data];
                foreach (PipelineSchedule schedule in Schedules(profile, mesh))
                {
                    foreach (int microBatches in MicroBatchesPerStage.Select(factor => Math.Min(share, factor * stages)).Distinct())
                    {
                        possible.Add(new ParallelPlan(mesh, zero, schedule, microBatches));
                    }
                }
            }
        }

        return (possible, impossible);
    }

    private static IEnumerable<MeshShape> Meshes(int workers) =>
        from data in Divisors(workers)
        from pipeline in Divisors(workers / data)
        select new MeshShape(data, pipeline, workers / data / pipeline);

    private static IEnumerable<int> Divisors(int number) => Enumerable.Range(1, (int)Math.Sqrt(number))
        .Where(divisor => number % divisor == 0).SelectMany(divisor => new[] { divisor, number / divisor }).Distinct().OrderDescending();

    private static string? Refuse(ModelProfile profile, MeshShape mesh, int batchSize, bool allowsUnevenShares)
    {
        (int data, int stages, int tensor) = (mesh[MeshShape.Data], mesh[MeshShape.Pipeline], mesh[MeshShape.Tensor]);
        bool canShare = allowsUnevenShares ? batchSize >= data : batchSize % data == 0;
        if (!canShare) return $"the batch size {batchSize} is not divisible by {data} data-parallel ranks";
        if (stages * tensor > 1 && !profile.MayBeDivided) return "evaluation needs the whole model on one worker";
        var structure = ModelStructure.Of(profile);
        if (stages > 1 && structure.FindPipelineObstacle(stages) is { } obstacle) return obstacle;
        return tensor == 1 ? null : structure.FindTensorObstacle(tensor);
    }

    /// <summary>Returns the layers of each chunk, as <see cref="PipelineParallel"/> cuts the model; null where it cannot.</summary>
    internal static IReadOnlyList<LayerProfile[]>? Chunks(ModelProfile profile, int stages, int chunksPerStage = 1)
    {
        int chunks = stages * chunksPerStage;
        if (chunks > profile.Layers.Count) return null;
        bool[] trained = [.. profile.Layers.Select(static layer => layer.Parameters.Count > 0)];
        double[] costs = [.. profile.Layers.Select(static layer => layer.BalanceCost)];
        int[] counts = LayerPartition.BalanceStages(costs, stages, chunks, new long[costs.Length], long.MaxValue, trained);
        if (LayerPartition.HasIdleStage(counts, stages, trained)) return null;
        return [.. counts.Select((count, chunk) => profile.Layers.Skip(counts.Take(chunk).Sum()).Take(count).ToArray())];
    }

    private static ZeroStage?[] Stages(MeshShape mesh) =>
        mesh[MeshShape.Data] == 1 ? [null] : [null, ZeroStage.OptimizerState, ZeroStage.Gradients, ZeroStage.Parameters];

    private static IEnumerable<PipelineSchedule> Schedules(ModelProfile profile, MeshShape mesh)
    {
        yield return PipelineSchedule.OneForwardOneBackward;
        if (Chunks(profile, mesh[MeshShape.Pipeline], 2) is not null) yield return PipelineSchedule.Interleaved(2);
        if (mesh[MeshShape.Tensor] == 1) yield return PipelineSchedule.ZeroBubble;
    }
}
