using Skein.Collectives.Primitives;
using static TorchSharp.torch;

namespace Skein.Training.Data;

/// <summary>
/// Finds out whether reading a dataset draws from LibTorch's global generator, as TorchVision's random transforms do. Prefetching threads
/// would then race with each other and with dropout for its numbers, and no run could be repeated.
/// </summary>
internal sealed class GeneratorWatch
{
    /// <summary>Whether reading draws random numbers; null until samples have been read.</summary>
    public bool? Draws { get; private set; }

    /// <summary>Begins to read a step. The first one is read to its end, while nothing else uses the generator.</summary>
    public void BeginReading<TBatch>(SharedSamples<TBatch> step)
    {
        if (Draws is not null || step.Count == 0)
        {
            step.BeginReading();
            return;
        }

        using Tensor before = random.get_rng_state();
        step.BeginReading();
        // An error is reported when the step is used.
        step.Reading.ContinueWith(static _ => { }, TaskScheduler.Default).Block();
        using Tensor after = random.get_rng_state();
        Draws = !before.bytes.SequenceEqual(after.bytes);
    }
}
