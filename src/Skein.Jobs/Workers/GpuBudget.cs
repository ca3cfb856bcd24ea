using Skein.Core.Units;
using Skein.Training.LibTorch.Cuda;

namespace Skein.Jobs.Workers;

/// <summary>The memory that a GPU has for one worker.</summary>
/// <param name="Free">The worker's part of the bytes that no program was using when the job began.</param>
/// <param name="Capacity">The bytes of the whole card.</param>
internal sealed record GpuBudget(long Free, long Capacity)
{
    /// <summary>The environment variable that replaces the measured free memory.</summary>
    public const string Variable = "SKEIN_GPU_MEMORY";

    /// <summary>Measures a device, before the job allocates there; returns null for the CPU, or if the GPU cannot be asked.</summary>
    public static GpuBudget? Measure(Device device)
    {
        if (device.type != TorchSharp.DeviceType.CUDA) return null;
        long? given = Usage.Of(() => DataCache.ReadSize(Variable));
        if (GpuCard.FindUsage(device.index) is not var (used, total)) return given is { } bytes ? new(bytes, bytes) : null;
        return new(given ?? (((total - used) / RankDevice.WorkersOnGpu) + CountCachedBytes(device)), total);
    }

    /// <summary>Reports the estimate of a job with its final micro-batches, if it has one.</summary>
    /// <param name="job">The job.</param>
    /// <param name="free">The free bytes of the fullest GPU; null if they are unknown.</param>
    /// <param name="speaks">Whether this process describes the job to the user.</param>
    /// <exception cref="UsageException">The job needs more than is free; names the options with which it would fit.</exception>
    public static void Check(PreparedJob job, long? free, bool speaks)
    {
        if (job.Device == "cpu" || job.Network?.EstimateMemory is not { } estimate) return;
        double needed = estimate(WorkerMemory.UseOf(job));
        string need = $"about {Quantity.FormatBytes(needed)} on each GPU";
        if (free is not { } bytes || needed <= bytes)
        {
            if (speaks) Messages.Inform($"  {"memory",-11} {need}");
            return;
        }

        string advice = new MemoryAdvice(job, estimate).Advise(MemoryAdvice.UsableShare * bytes);
        string card = job.GpuCapacity is { } capacity ? $" of a GPU's {Quantity.FormatBytes(capacity)}" : "";
        throw new UsageException(
            $"the job needs {need} for samples of up to {job.Workload.Footprint!.Tokens:N0} tokens, but only "
            + $"{Quantity.FormatBytes(bytes)}{card} are free for a worker: {advice}. {Variable}=SIZE replaces the free memory");
    }

    // The driver counts the blocks that an earlier job of this process has freed as used.
    private static long CountCachedBytes(Device device)
    {
        if (!CachingAllocator.TryGet(device, out CachingAllocator? allocator)) return 0;
        GpuMemory memory = allocator.Read(device.index);
        return memory.ReservedBytes - memory.AllocatedBytes;
    }
}
