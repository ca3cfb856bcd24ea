using Skein.Training;

namespace Skein.Workloads.Tasks;

/// <summary>The settings of a job that decide how much memory one worker needs.</summary>
/// <param name="Samples">The samples of a step on one data-parallel worker.</param>
/// <param name="MicroBatches">The number of parts into which it splits them.</param>
/// <param name="OptimizerStates">The optimizer's values for each trained parameter: 2 for Adam.</param>
internal sealed record MemoryUse(int Samples, int MicroBatches, int OptimizerStates)
{
    public LoraOptions? Lora { get; init; }

    public bool IsBFloat16 { get; init; }

    public bool RecomputesActivations { get; init; }

    public MeshShape Mesh { get; init; } = new();

    /// <summary>The ZeRO stage; 0 for none.</summary>
    public int Zero { get; init; }
}
