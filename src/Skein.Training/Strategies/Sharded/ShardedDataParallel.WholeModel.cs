using System.Diagnostics;
using Skein.Core.Memory;
using Skein.Training.LibTorch.Cuda;
using Skein.Training.Strategies.Sharded;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>
/// Gives every rank the <em>whole</em> model when training pauses under ZeRO stage 3, so that the program can save, load or export it as
/// under data parallelism. The units stay pinned until the next step, which takes over the program's changes and shards them again.
/// </content>
public sealed partial class ShardedDataParallel
{
    // The second half is for the program's own use of the model, such as an export.
    private const int MemoryMargin = 2;

    // The error for a parameter's name once the model has turned out too large to gather; otherwise null.
    private Func<string, string>? describeTooLarge;

    /// <summary>Whether the parameters have their full values until the next step, although the stage is 3.</summary>
    internal bool IsWhole { get; private set; }

    /// <summary>Replaces the measurement of the bytes that this rank has to spare; or null.</summary>
    internal double? SpareMemory { get; init; }

    /// <summary>Gathers the model until the next step. Returns false if it does not fit on some rank. Collective.</summary>
    internal bool TryMakeWhole()
    {
        if (!IsStage3 || IsWhole) return true;
        Tensor[] sharded = [.. parameterUnits.Where(static entry => entry.Unit.FreesParameters).Select(static entry => entry.Parameter)];
        double bytes = sharded.Sum(static parameter => (double)parameter.numel() * parameter.ElementSize);
        bool fits = sharded.Length == 0 || MemoryMargin * bytes <= (SpareMemory ?? MeasureSpareMemory(sharded[0].device));
        if (!ValueCollectives.AllTrue(Group, fits)) return false;
        PinUnits();
        IsWhole = true;
        return true;
    }

    /// <summary>Makes any use of a sharded parameter say that the model is too large, and where its weights are.</summary>
    internal void ExplainTooLarge(string location)
    {
        describeTooLarge = name => MissingWeights.DescribeTooLarge(name, location);
        foreach (ShardedUnit unit in units) unit.ExplainMissing(describeTooLarge);
    }

    /// <summary>Frees the whole model now, instead of in the next step. No backward pass may be outstanding.</summary>
    internal void ReshardWholeModel()
    {
        UnpinWholeModel();
        using var noGradient = no_grad();
        foreach (ShardedUnit unit in units) unit.Reshard();
    }

    /// <inheritdoc/>
    protected internal override void Finish()
    {
        // A program that leaves the strategy to the launcher cannot know that its model is sharded. A DistributedLoop gathers it itself.
        if (LoopCheck.FollowsLauncher && !IsInnerStrategy) TryMakeWhole();
    }

    // A custom loop's forward pass has already run, so the units are freed only as the backward pass leaves them.
    private void UnpinWholeModel()
    {
        if (describeTooLarge is not null) units.ForEach(static unit => unit.ExplainMissing(MissingWeights.DescribeSharded));
        describeTooLarge = null;
        if (!IsWhole) return;
        IsWhole = false;
        using var noGradient = no_grad();
        foreach (ShardedUnit unit in units)
        {
            unit.CopyParametersToShard();
            unit.IsPinned = false;
        }
    }

    // The memory that training has needed so far does not count as spare, because the next step begins with the whole model.
    private double MeasureSpareMemory(Device device)
    {
        if (device.type == DeviceType.CUDA)
        {
            // LibTorch's allocator still holds the memory of the largest step.
            (long used, long total) = CudaRuntime.ReadMemory(device.index);
            return total - used;
        }

        using Process process = Process.GetCurrentProcess();
        long current = Environment.WorkingSet;
        long returnedSincePeak = Math.Max(0, process.PeakWorkingSet64 - current);
        return ((HostMemory.MeasureFree() - current) / Group.LocalWorldSize) - returnedSincePeak;
    }
}
