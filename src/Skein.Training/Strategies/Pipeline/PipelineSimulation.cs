namespace Skein.Training.Strategies.Pipeline;

/// <summary>
/// The forward, backward and communication times of one micro-batch in one model chunk, for simulating a pipeline. Any time unit works if
/// it is used consistently.
/// </summary>
/// <param name="Forward">The time of the forward pass.</param>
/// <param name="BackwardInput">The time for the input's gradient, or for the entire backward pass if that is not split.</param>
/// <param name="BackwardWeight">The time for the weights' gradients; 0 if the backward pass is not split.</param>
/// <param name="Communication">The time from the end of a pass until its result arrives at the neighbouring chunk.</param>
internal readonly record struct PipelineCosts(double Forward, double BackwardInput, double BackwardWeight = 0, double Communication = 0);

/// <summary>
/// The simulated timing of one pipeline step: its total duration and each stage's busy time. It is computed from a schedule and given
/// costs, without running a model.
/// </summary>
/// <param name="Duration">The time from the start of the step until the last stage finishes.</param>
/// <param name="Busy">The time that each stage spends computing.</param>
internal sealed record PipelineSimulation(double Duration, IReadOnlyList<double> Busy)
{
    /// <summary>
    /// The pipeline bubble: the fraction of the step that a stage is idle, averaged over the stages. NaN if the step has no work.
    /// </summary>
    public double BubbleFraction => 1 - (Busy.Average() / Duration);

    /// <summary>
    /// Simulates one pipeline step: each stage runs its scheduled operations in order, each as soon as its inputs are ready.
    /// </summary>
    /// <param name="schedule">The order of operations.</param>
    /// <param name="stages">The number of stages.</param>
    /// <param name="microBatches">The number of micro-batches.</param>
    /// <param name="costs">The costs of each of the model's stages · <see cref="PipelineSchedule.Chunks"/> chunks.</param>
    /// <exception cref="ArgumentException">The number of costs differs from the number of chunks.</exception>
    /// <exception cref="InvalidOperationException">The schedule deadlocks.</exception>
    public static PipelineSimulation Run(PipelineSchedule schedule, int stages, int microBatches, IReadOnlyList<PipelineCosts> costs)
    {
        int chunks = stages * schedule.Chunks;
        if (costs.Count != chunks)
        {
            throw new ArgumentException(
                $"{stages} stages with {schedule.Chunks} chunks each need {chunks} chunk costs, but got {costs.Count}",
                nameof(costs));
        }

        IReadOnlyList<PipelineOperation>[] operations =
            [.. Enumerable.Range(0, stages).Select(stage => schedule.Operations(stages, stage, microBatches))];
        // [chunk][micro-batch]: the time at which the pass ends; infinite until it has run.
        double[][] forwardEnd = Unfinished(), backwardEnd = Unfinished();
        int[] next = new int[stages];
        double[] time = new double[stages], busy = new double[stages];
        for (bool hasProgressed = true; hasProgressed;)
        {
            hasProgressed = false;
            for (int stage = 0; stage < stages; stage++)
            {
                while (next[stage] < operations[stage].Count && TryRun(stage, operations[stage][next[stage]]))
                {
                    next[stage]++;
                    hasProgressed = true;
                }
            }
        }

        for (int stage = 0; stage < stages; stage++)
        {
            if (next[stage] < operations[stage].Count)
            {
                throw new InvalidOperationException(
                    $"the schedule {schedule} with {stages} stages and {microBatches} micro-batches deadlocks: stage {stage} is blocked at "
                    + $"{operations[stage][next[stage]]}");
            }
        }

        return new PipelineSimulation(time.Max(), busy);

        // Runs an operation and advances its stage's time, unless the operation's inputs are not computed yet.
        bool TryRun(int stage, PipelineOperation operation)
        {
            int chunk = (operation.Chunk * stages) + stage, microBatch = operation.MicroBatch;
            PipelineCosts cost = costs[chunk];
            (double ready, double duration) = operation.Kind switch
            {
                PipelineOperationKind.Forward => (ActivationArrival(chunk, microBatch), cost.Forward),
                PipelineOperationKind.BackwardWeight => (backwardEnd[chunk][microBatch], cost.BackwardWeight),
                _ => (Math.Max(forwardEnd[chunk][microBatch], GradientArrival(chunk, microBatch)),
                    cost.BackwardInput + (operation.Kind == PipelineOperationKind.Backward ? cost.BackwardWeight : 0)),
            };
            if (double.IsPositiveInfinity(ready)) return false;
            time[stage] = Math.Max(time[stage], ready) + duration;
            busy[stage] += duration;
            if (operation.Kind == PipelineOperationKind.Forward) forwardEnd[chunk][microBatch] = time[stage];
            else if (operation.Kind != PipelineOperationKind.BackwardWeight) backwardEnd[chunk][microBatch] = time[stage];
            return true;
        }

        double ActivationArrival(int chunk, int microBatch) =>
            chunk == 0 ? 0 : forwardEnd[chunk - 1][microBatch] + costs[chunk - 1].Communication;

        double GradientArrival(int chunk, int microBatch) =>
            chunk == chunks - 1 ? 0 : backwardEnd[chunk + 1][microBatch] + costs[chunk + 1].Communication;

        double[][] Unfinished() => [.. costs.Select(_ => Enumerable.Repeat(double.PositiveInfinity, microBatches).ToArray())];
    }
}
