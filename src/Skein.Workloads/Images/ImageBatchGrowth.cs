using Skein.Data.Images;
using Skein.Workloads.Models;

namespace Skein.Workloads.Images;

/// <summary>Limits the growth of a batch of images, so that a large set can fill eight GPUs and still trains on a laptop.</summary>
internal static class ImageBatchGrowth
{
    private const int FewestEpochSteps = 500;

    // Whole batches are prefetched, in float32.
    private const int MaxInputValues = 1 << 25;

    // 4 GiB in float32.
    private const double MaxActivations = 1 << 30;

    /// <param name="largest">The task's largest batch.</param>
    /// <param name="shape">The network's input.</param>
    /// <param name="unsplit">The size of a network that cannot take micro-batches; null for one that can.</param>
    public static BatchGrowth Limit(int largest, ImageShape shape, NetworkSize? unsplit = null)
    {
        largest = Math.Min(largest, MaxInputValues / shape.Length);
        if (unsplit is { } network) largest = (int)Math.Min(largest, MaxActivations / network.Activations);
        return new(largest, FewestEpochSteps);
    }
}
