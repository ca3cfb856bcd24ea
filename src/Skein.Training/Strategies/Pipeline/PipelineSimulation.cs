using System.ComponentModel;

namespace Skein.Training;

/// <summary>
/// The forward, backward and communication times of one micro-batch in one model chunk, for simulating a pipeline. Any time unit works if
/// it is used consistently.
/// </summary>
/// <param name="Forward">The forward pass.</param>
/// <param name="BackwardInput">The gradient of the input; all of the backward pass where it is not split.</param>
/// <param name="BackwardWeight">The gradients of the weights; 0 where the backward pass is not split.</param>
/// <param name="Communication">From the end of a pass here to where the next chunk has what it needs.</param>
[EditorBrowsable(EditorBrowsableState.Never)]
public readonly record struct PipelineCosts(double Forward, double BackwardInput, double BackwardWeight = 0, double Communication = 0);

/// <summary>
/// The simulated timing of one pipeline step: its total duration and each stage's busy time. It is computed from a schedule and given
/// costs, without running a model.
/// </summary>
/// <param name="Duration">From the step's begin until the last stage is done.</param>
/// <param name="Busy">How long each stage computes.</param>
[EditorBrowsable(EditorBrowsableState.Never)]
public sealed record PipelineSimulation(double Duration, IReadOnlyList<double> Busy)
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
    /// <param name="costs">One for each chunk of the model, stages · <see cref="PipelineSchedule.Chunks"/> of them.</param>
    /// <exception cref="ArgumentException">There are more or fewer costs.</exception>
    /// <exception cref="InvalidOperationException">The schedule does not execute: its stages wait for each other.</exception>
    public static PipelineSimulation Run(PipelineSchedule schedule, int stages, int microBatches, IReadOnlyList<PipelineCosts> costs)
    {
        ArgumentNullException.ThrowIfNull(schedule);
        ArgumentNullException.ThrowIfNull(costs);
        int chunks = stages * schedule.Chunks;
        if (costs.Count != chunks)
        {
            throw new ArgumentException(
                $"{stages} stages with {schedule.Chunks} chunks each need {chunks} chunk costs, but got {costs.Count}",
                nameof(costs));
        }

        IReadOnlyList<PipelineOperation>[] operations =
            [.. Enumerable.Range(0, stages).Select(stage => schedule.Operations(stages, stage, microBatches))];
        // [chunk][micro-batch]: when the result is there; infinite before.
        double[][] forward = Unfinished(), backward = Unfinished();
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

        bool TryRun(int stage, PipelineOperation operation)
        {
            int chunk = (operation.Chunk * stages) + stage, microBatch = operation.MicroBatch;
            PipelineCosts cost = costs[chunk];
            (double ready, double length) = operation.Kind switch
            {
                PipelineOperationKind.Forward =>
                    (chunk == 0 ? 0 : forward[chunk - 1][microBatch] + costs[chunk - 1].Communication, cost.Forward),
                PipelineOperationKind.BackwardWeight => (backward[chunk][microBatch], cost.BackwardWeight),
                _ => (
                    Math.Max(forward[chunk][microBatch], chunk == chunks - 1 ? 0 : backward[chunk + 1][microBatch] + costs[chunk + 1].Communication),
                    cost.BackwardInput + (operation.Kind == PipelineOperationKind.Backward ? cost.BackwardWeight : 0)),
            };
            if (double.IsPositiveInfinity(ready)) return false;
            time[stage] = Math.Max(time[stage], ready) + length;
            busy[stage] += length;
            if (operation.Kind == PipelineOperationKind.Forward) forward[chunk][microBatch] = time[stage];
            else if (operation.Kind != PipelineOperationKind.BackwardWeight) backward[chunk][microBatch] = time[stage];
            return true;
        }

        double[][] Unfinished() => [.. costs.Select(_ => Enumerable.Repeat(double.PositiveInfinity, microBatches).ToArray())];
    }
}
