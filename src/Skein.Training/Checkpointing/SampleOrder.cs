namespace Skein.Training.Checkpointing;

/// <summary>
/// The inputs that determine a fit's order of samples. A checkpoint stores only a position in that order, which points at other samples
/// once any of them changes.
/// </summary>
/// <param name="Seed">The trainer's seed.</param>
/// <param name="Shuffle">Whether epochs are shuffled.</param>
/// <param name="Samples">The number of training samples.</param>
/// <param name="Fingerprint">A checksum of the data; null for a dataset that has none.</param>
internal sealed record SampleOrder(long Seed, bool Shuffle, int Samples, uint? Fingerprint)
{
    /// <summary>Returns the warning for resuming in this order from a checkpoint; null if nothing changed, or it does not say.</summary>
    public string? WarningAbout(CheckpointIndex index)
    {
        if (index.Order is not { } saved) return null;
        var changes = new List<string>();
        if (Seed != saved.Seed) changes.Add($"the seed changed from {saved.Seed} to {Seed}");
        if (Shuffle != saved.Shuffle) changes.Add($"shuffling was turned {(Shuffle ? "on" : "off")}");
        if (Samples != saved.Samples) changes.Add($"the training data changed from {saved.Samples} to {Samples} samples");
        else if (Fingerprint is { } now && saved.Fingerprint is { } before && now != before) changes.Add("the training data changed");
        if (changes.Count == 0) return null;

        string consequence = index.Position.Step > 0
            ? $"the rest of epoch {index.Position.Epoch + 1} may repeat some samples and skip others"
            : "the run will differ from an uninterrupted one";
        return $"{string.Join(" and ", changes)} since the checkpoint of step {index.Step}: {consequence}";
    }
}
