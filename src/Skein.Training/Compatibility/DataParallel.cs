using System.ComponentModel;
using Skein.Training.Compatibility;

namespace Skein.Training;

/// <content>Obsolete members, kept so that programs written for release 3c5282c still compile.</content>
public sealed partial class DataParallel
{
    /// <summary>
    /// Averages the gradients over the ranks. Every rank calls it once per step, between <c>backward()</c> and the optimizer's step.
    /// </summary>
    /// <exception cref="InvalidOperationException">No model is attached.</exception>
    [Obsolete("Call Step(optimizer) in place of SynchronizeGradients() and optimizer.step().")]
    [EditorBrowsable(EditorBrowsableState.Never)]
    public void SynchronizeGradients()
    {
        DenseGradients.Make(AttachedParameters());
        AllReduceGradients(step: null, new StepOutcome(0, false));
    }

    /// <summary>
    /// Writes this rank's gradient compression state (error-feedback residuals, momentum and random generator positions) to a stream. Call
    /// it between steps.
    /// </summary>
    [Obsolete("Use Trainer.Checkpoints or TrainingCheckpoints, which save compression state too.")]
    [EditorBrowsable(EditorBrowsableState.Never)]
    public void SaveCompression(Stream stream) => CompressionFile.Write(stream, [.. buckets.OfType<CompressedBucket>()]);

    /// <summary>
    /// Restores the compression state that <see cref="SaveCompression"/> wrote. The rank and world size must be the same as when it was
    /// saved.
    /// </summary>
    /// <exception cref="InvalidOperationException">No model is attached.</exception>
    /// <exception cref="InvalidDataException">The state is truncated, or of another model or method. Nothing is changed.</exception>
    [Obsolete("Use Trainer.Checkpoints or TrainingCheckpoints, which restore compression state too.")]
    [EditorBrowsable(EditorBrowsableState.Never)]
    public void LoadCompression(Stream stream)
    {
        AttachedParameters();
        CompressionFile.Read(stream, [.. buckets.OfType<CompressedBucket>()], Rank, WorldSize);
    }

    private IReadOnlyList<TorchSharp.Modules.Parameter> AttachedParameters() =>
        Trained.Count > 0 ? Trained : throw new InvalidOperationException("no model is attached; call Attach first");
}
