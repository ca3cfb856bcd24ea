using Skein.Training.Migrations;
using Skein.Training.Strategies.DataParallelism;

namespace Skein.Training;

/// <content>Opens the files that releases up to 0.6.0 wrote outside checkpoints.</content>
public sealed partial class DataParallel
{
    /// <summary>
    /// Restores the compression state that <c>SaveCompression</c> wrote up to release 0.6.0, with the same rank and world size. Checkpoints
    /// include this state, so a program that saves them needs no such call.
    /// </summary>
    /// <exception cref="InvalidOperationException">No model is attached.</exception>
    /// <exception cref="InvalidDataException">The state is truncated, or of another model or method. Nothing is changed.</exception>
    public void LoadCompression(Stream stream)
    {
        if (Trained.Count == 0) throw new InvalidOperationException("no model is attached; call Attach first");
        CompressionFile.Read(stream, [.. buckets.OfType<CompressedBucket>()], Rank, WorldSize);
    }
}
