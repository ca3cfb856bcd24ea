
using Skein.Training.Strategies.Pipeline;

namespace Skein.Training.Planning;

/// <summary>The fate of fresh gradients during a backward pass.</summary>
internal enum FreshGradients
{
    /// <summary>They stay until it is over.</summary>
    Stay,

    /// <summary>They are reduced and freed layer by layer, as with the stages 2 and 3 of ZeRO.</summary>
    Leave,

    /// <summary>They are added to those of an earlier micro-batch.</summary>
    Accumulate,
}

/// <summary>Follows the memory of activations and gradients through the passes.</summary>
internal static class ActivationMemory
{
    /// <summary>
    /// Returns the most bytes in use while one micro-batch goes forward and backward through all of <paramref name="layers"/>, above those
    /// before.
    /// </summary>
    public static double Peak(IReadOnlyList<LayerShare> layers, FreshGradients gradients)
    {
        double live = gradients == FreshGradients.Accumulate ? layers.Sum(static layer => layer.GradientBytes) : 0;
        double peak = live;
        foreach (LayerShare layer in layers)
        {
            peak = Math.Max(peak, live + layer.ForwardPeak);
            live += layer.Saved;
        }

        foreach (LayerShare layer in layers.Reverse())
        {
            peak = Math.Max(peak, live + layer.BackwardPeak);
            live += layer.BackwardChange - (gradients == FreshGradients.Stay ? 0 : layer.GradientBytes);
        }

        return peak;
    }

    /// <summary>
    /// Returns for each of a stage's chunks the most micro-batches that wait for their backward pass at the same time, the one that comes
    /// last included. For 1F1B they are as many as stages come from here on.
    /// </summary>
    public static int[] MaxInFlight(PipelineSchedule schedule, int stages, int stage, int microBatches)
    {
        // Every other schedule repeats itself once the pipeline is full.
        if (schedule != PipelineSchedule.GPipe) microBatches = Math.Min(microBatches, 3 * stages);
        var inFlight = new int[schedule.Chunks];
        int[] max = new int[schedule.Chunks];
        foreach (PipelineOperation operation in schedule.Operations(stages, stage, microBatches))
        {
            if (operation.Kind == PipelineOperationKind.Forward) inFlight[operation.Chunk]++;
            if (inFlight.Sum() > max.Sum()) inFlight.CopyTo(max, 0);
            // A backward pass in two parts keeps what the second one needs.
            bool ends = schedule.SplitsBackward
                ? operation.Kind == PipelineOperationKind.BackwardWeight
                : operation.Kind == PipelineOperationKind.Backward;
            if (ends) inFlight[operation.Chunk]--;
        }

        return max;
    }
}
