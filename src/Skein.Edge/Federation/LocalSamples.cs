using Skein.Federated;

namespace Skein.Edge.Federation;

/// <summary>A device's preprocessed training and test samples, in scratch files in its state directory.</summary>
internal sealed class LocalSamples(LocalData data, SampleEncoder encoder, string folder, int width) : IDisposable
{
    private readonly LocalData.Cursor cursor = new();

    public SampleCache Train { get; } = new(Path.Combine(folder, "train.cache"), width);

    public SampleCache? Test { get; private set; }

    /// <summary>The rows that <see cref="LocalData.HoldOut"/> keeps from training; null for none.</summary>
    public SampleCache? HeldOut { get; private set; }

    /// <summary>Preprocesses all rows.</summary>
    /// <exception cref="InvalidDataException">A row of a file does not fit the model.</exception>
    /// <exception cref="FederatedException">There is no usable training row.</exception>
    public void Load(string? testFile, CancellationToken cancellationToken)
    {
        Divide(data.ReadFile(encoder.BatchSize).Select(Encode), cancellationToken);
        Refresh();
        if (Train.Count == 0 && HeldOut is null)
        {
            throw new FederatedException("none of this device's records fits the model; the warnings say why");
        }

        if (testFile is null) return;
        Test = new SampleCache(Path.Combine(folder, "test.cache"), width);
        Fill(Test, data.ReadTestFile(testFile, encoder.BatchSize).Select(encoder.Encode), cancellationToken);
    }

    /// <summary>Preprocesses the records that were added since the last call.</summary>
    public void Refresh() => Divide(data.ReadRecords(cursor, Encode, encoder.BatchSize), CancellationToken.None);

    /// <summary>Moves the held-out rows to the training rows, once they have given the score.</summary>
    public void BeginRefit()
    {
        data.HoldOut = null;
        using SampleCache? moved = HeldOut;
        HeldOut = null;
        float[] features = new float[width], label = new float[1];
        for (int row = 0; row < moved?.Count; row++)
        {
            moved.Gather([row], features, label);
            Train.Add(features, label);
        }
    }

    /// <summary>Deletes the scratch files that a killed process has left.</summary>
    public static void DeleteLeftovers(string folder)
    {
        foreach (string name in (string[])["train.cache", "test.cache", "held-out.cache"]) File.Delete(Path.Combine(folder, name));
    }

    public void Dispose()
    {
        Train.Dispose();
        Test?.Dispose();
        HeldOut?.Dispose();
    }

    private (float[] Features, float[] Labels, bool[] AreHeldOut) Encode(Rows rows)
    {
        (float[] features, float[] labels) = encoder.Encode(rows);
        return (features, labels, data.FindHeldOut(rows));
    }

    private void Divide(IEnumerable<(float[], float[], bool[])> batches, CancellationToken cancellationToken)
    {
        foreach ((float[] features, float[] labels, bool[] areHeldOut) in batches)
        {
            cancellationToken.ThrowIfCancellationRequested();
            for (int row = 0; row < labels.Length; row++)
            {
                SampleCache side = areHeldOut[row] ? HeldOut ??= new(Path.Combine(folder, "held-out.cache"), width) : Train;
                side.Add(features.AsSpan(row * width, width), labels.AsSpan(row, 1));
            }
        }
    }

    private static void Fill(
        SampleCache cache, IEnumerable<(float[] Features, float[] Labels)> batches, CancellationToken cancellationToken)
    {
        foreach ((float[] features, float[] labels) in batches)
        {
            cancellationToken.ThrowIfCancellationRequested();
            cache.Add(features, labels);
        }
    }
}
