using Skein.Training;

namespace Skein.Workloads.Tasks;

/// <summary>The settings of a job that decide how much memory one worker needs.</summary>
/// <param name="Samples">The samples of a step on one data-parallel worker.</param>
/// <param name="MicroBatches">The number of parts into which it splits them.</param>
/// <param name="OptimizerStates">The optimizer's values for each trained parameter: 2 for Adam.</param>
internal sealed record MemoryUse(int Samples, int MicroBatches, int OptimizerStates)
{
    /// <summary>The most samples in a forward pass.</summary>
    public int MicroBatch => ((Samples - 1) / MicroBatches) + 1;

    /// <summary>The same while a table is scored. A few rows at a time are slow, so only a split batch lowers the limit.</summary>
    public int TableScoringLimit => MicroBatches > 1 ? MicroBatch : Math.Max(MicroBatch, BatchScorer.NetworkBatch);

    /// <summary>Whether to assume full batches even of too little data, which for a plan may be only a sample.</summary>
    public bool HasFullBatches { get; init; }

    /// <summary>The value of <c>--model</c>, or its default.</summary>
    public string Model { get; init; } = "";

    /// <summary>The number of all workers. The <see cref="Mesh"/> has those that fit one model.</summary>
    public int Workers { get; init; } = 1;

    /// <summary>Whether the strategy lets each worker hold only its share of large data.</summary>
    public bool DividesRows { get; init; }

    /// <summary>The number of parts into which large data is divided.</summary>
    public int RowShares => DividesRows ? Workers : 1;

    public LoraOptions? Lora { get; init; }

    public bool IsBFloat16 { get; init; }

    /// <summary>The type of autocast in the forward pass; null without mixed precision.</summary>
    public ScalarType? AutocastType { get; init; }

    /// <summary>Whether mixed precision would hold frozen matrices in the <see cref="AutocastType"/>.</summary>
    public bool RoundsBase { get; init; }

    public bool IsMixed => AutocastType is not null;

    /// <summary>Whether the estimate is of a GPU's tensors, rather than of a whole process.</summary>
    public bool IsOnGpu { get; init; }

    /// <summary>The bytes of that GPU; null if they are unknown.</summary>
    public long? GpuCapacity { get; init; }

    /// <summary>A shorter context than the job's; null for its own.</summary>
    public int? Context { get; init; }

    /// <summary>Whether the optimizer is Muon, which keeps only one state for the hidden matrices.</summary>
    public bool UsesMuon { get; init; }

    public bool OffloadsOptimizer { get; init; }

    /// <summary>Whether the worker keeps a copy of its state in host memory, from which checkpoints are written.</summary>
    public bool SavesCheckpoints { get; init; }

    /// <summary>Whether the worker keeps the trained weights of the best validation in host memory.</summary>
    public bool KeepsBest { get; init; }

    public bool RecomputesActivations { get; init; }

    public MeshShape Mesh { get; init; } = new();

    /// <summary>The pipeline's schedule; null without a pipeline.</summary>
    public PipelineSchedule? Schedule { get; init; }

    /// <summary>The ZeRO stage; 0 for none.</summary>
    public int Zero { get; init; }
}
