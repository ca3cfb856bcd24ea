using System.Text.Json.Serialization;
using Skein.Core;
using Skein.Training.Data;

namespace Skein.Training.Checkpointing;

/// <summary>
/// The inputs that determine a fit's order of samples. A checkpoint stores only a position in that order, which points at other samples
/// once any of them changes.
/// </summary>
/// <remarks>
/// A resume compares the current order with the checkpoint's:
/// <list type="bullet">
/// <item><see cref="CheckPreprocessing"/> refuses other preprocessing, because the weights would misread the features.</item>
/// <item><see cref="CheckRows"/> also refuses other rows, if the job continues the same run.</item>
/// <item><see cref="CreateWarning"/> reports any other change.</item>
/// </list>
/// The first two apply only to data with a <see cref="Preprocessing"/> digest, such as the files that <c>skein train</c> reads.
/// <para>
/// Changed data is detected by checksum for an <c>InMemoryDataset</c>, which samples evenly spaced rows above 64 MiB, and by the sample
/// count for other datasets.
/// </para>
/// </remarks>
/// <param name="Seed">The trainer's seed.</param>
/// <param name="Shuffle">Whether epochs are shuffled.</param>
/// <param name="Samples">The number of training samples.</param>
/// <param name="Fingerprint">A checksum of the data; null for a dataset that has none.</param>
internal sealed record SampleOrder(long Seed, bool Shuffle, int Samples, uint? Fingerprint)
{
    /// <summary>
    /// A hash of how the features were preprocessed (<see cref="Dataset{TBatch}.PreprocessingDigest"/>); null if unknown.
    /// </summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public string? Preprocessing { get; init; }

    /// <summary>Returns the order of a dataset that has <paramref name="samples"/> on all ranks together.</summary>
    public static SampleOrder Of<TBatch>(Dataset<TBatch> data, int samples, long seed, bool shuffle) =>
        new(seed, shuffle, samples, data.Fingerprint()) { Preprocessing = data.PreprocessingDigest };

    /// <summary>Throws unless a checkpoint's weights were trained on features with the same preprocessing.</summary>
    /// <exception cref="InvalidDataException">The preprocessing has changed, or may have.</exception>
    public void CheckPreprocessing(Checkpoint checkpoint)
    {
        if (Preprocessing is null || checkpoint.Index.Order is not { } saved || saved.Preprocessing == Preprocessing) return;
        // The digests differ, or the checkpoint has none. The preprocessing is fitted to the data, so equal data checksums still prove it
        // equal. For a checkpoint with neither a digest nor a checksum, the seed and the sample count must do.
        bool isSameData = saved.Fingerprint is null ? saved.Preprocessing is null && Seed == saved.Seed : Fingerprint == saved.Fingerprint;
        if (isSameData && Samples == saved.Samples) return;
        throw RefusedResume.CreateError(
            $"{checkpoint.Name} was trained with other preprocessing, so its weights would misread this data: resume with the same data, "
            + "seed and data options, or train on new data with --init-from RUN_DIR");
    }

    /// <summary>Throws if the rows differ from the checkpoint's, because the run would end with a model of the earlier rows.</summary>
    /// <exception cref="InvalidDataException">The rows have changed.</exception>
    public void CheckRows(Checkpoint checkpoint)
    {
        if (DescribeChangedRows(checkpoint.Index) is not { } change) return;
        throw RefusedResume.CreateError(
            $"{change} since the checkpoint {checkpoint.Name}: resume with the same data and seed, or train in another run directory, "
            + "with --init-from RUN_DIR to build on this model");
    }

    /// <summary>Describes how the rows of a user's files differ from a checkpoint's; null if they are the same, or not recorded.</summary>
    public string? DescribeChangedRows(CheckpointIndex index) =>
        Preprocessing is not null && index.Order is { } saved ? DescribeChangeSince(saved) : null;

    /// <summary>
    /// Returns a warning if the order of samples has changed since a checkpoint; null if it is the same, or not recorded.
    /// </summary>
    public string? CreateWarning(CheckpointIndex index)
    {
        if (index.Order is not { } saved)
        {
            return Preprocessing is null ? null : "the checkpoint does not record its preprocessing, so its weights may misread this data";
        }

        var changes = new List<string>();
        if (Seed != saved.Seed) changes.Add($"the seed changed from {saved.Seed} to {Seed}");
        if (Shuffle != saved.Shuffle) changes.Add($"shuffling was turned {(Shuffle ? "on" : "off")}");
        if (DescribeChangeSince(saved) is { } change) changes.Add(change);
        if (changes.Count == 0) return null;

        string consequence = index.Position.Step > 0
            ? $"the rest of epoch {index.Position.Epoch + 1} may repeat some samples and skip others"
            : "the run will differ from an uninterrupted one";
        return $"{string.Join(" and ", changes)} since the checkpoint of step {index.Step}: {consequence}";
    }

    /// <summary>Describes how the samples differ from those of an earlier order; null if they are not known to.</summary>
    public string? DescribeChangeSince(SampleOrder saved)
    {
        if (Samples != saved.Samples) return $"the training data changed from {saved.Samples} to {Samples} samples";
        if (Fingerprint is null || saved.Fingerprint is null || Fingerprint == saved.Fingerprint) return null;
        // The checksum of a user's files may cover their held-out splits too.
        return Preprocessing is null ? "the training data changed" : "the training or held-out data changed";
    }
}
