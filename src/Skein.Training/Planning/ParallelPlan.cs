namespace Skein.Training.Planning;

/// <summary>A parallelization plan: the device mesh, ZeRO stage and pipeline schedule for training one model.</summary>
/// <param name="Mesh">The ranks by axis.</param>
/// <param name="Zero">The ZeRO stage, or null for no sharding.</param>
/// <param name="Schedule">A pipeline's schedule; null without one.</param>
/// <param name="MicroBatches">The number of micro-batches per step; without a pipeline, the gradient accumulation.</param>
internal sealed record ParallelPlan(MeshShape Mesh, ZeroStage? Zero = null, PipelineSchedule? Schedule = null, int MicroBatches = 1)
{
    /// <summary>Whether the backward pass recomputes the layers' activations (activation checkpointing).</summary>
    public bool Recomputes { get; init; }

    /// <summary>The data-parallel degree.</summary>
    public int Data => Mesh[MeshShape.Data];

    /// <summary>The number of pipeline stages.</summary>
    public int Stages => Mesh[MeshShape.Pipeline];

    /// <summary>The tensor-parallel degree.</summary>
    public int Tensor => Mesh[MeshShape.Tensor];

    /// <summary>Whether every backward pass reduces and frees its gradients. The other axes complete theirs only after the last.</summary>
    internal bool ReducesInEveryPass => Zero >= ZeroStage.Gradients && Tensor == 1 && Schedule is null;

    /// <summary>Returns the largest data-parallel rank's share of a batch.</summary>
    internal int CountShare(int batchSize) => ((batchSize - 1) / Data) + 1;

    /// <summary>Returns a readable description of the plan.</summary>
    public override string ToString() =>
        $"{Mesh}{(Zero is { } stage ? $" zero {(int)stage}" : "")}{(Schedule is null ? "" : $" {Schedule}, {MicroBatches} micro-batches")}"
        + (Recomputes ? " with --activation-checkpointing" : "");
}

/// <summary>The predicted memory use, traffic and speed of a parallelization plan.</summary>
/// <param name="Plan">The plan.</param>
/// <param name="MemoryBytes">The largest peak resident memory of any rank.</param>
/// <param name="BubbleFraction">The average fraction of a step that a pipeline stage is idle; 0 without a pipeline.</param>
/// <param name="BytesPerStep">The most bytes that any rank sends per step.</param>
/// <param name="StepSeconds">The duration of one optimizer step.</param>
/// <param name="SamplesPerSecond">Over all ranks.</param>
internal sealed record PlanPrediction(
    ParallelPlan Plan, double MemoryBytes, double BubbleFraction, double BytesPerStep, double StepSeconds, double SamplesPerSecond);

/// <summary>A parallelization plan that cannot be used, with the reason.</summary>
/// <param name="Plan">The rejected plan.</param>
/// <param name="Reason">Why it was rejected.</param>
internal sealed record ImpossiblePlan(ParallelPlan Plan, string Reason);
