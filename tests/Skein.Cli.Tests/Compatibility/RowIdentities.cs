using System.Buffers.Binary;
using System.Numerics;
using System.Text.Encodings.Web;
using System.Text.Json;
using Skein.Training.Data;
using Skein.Workloads.Recommending;
using static TorchSharp.torch;

namespace Skein.Cli.Tests.Compatibility;

/// <summary>Identifies a row by a hash of the values that a model receives, so other preprocessing gives it another identity.</summary>
internal static class RowIdentities
{
    // Another processor may compute the last bits of a feature differently.
    private const double Resolution = 1.0 / 1024;

    // Texts are padded to the longest of their batch, so only large tables are read in batches.
    private const int LargeTable = 10_000;

    /// <summary>Returns the identity of each sample, from its features and labels; none for a missing dataset.</summary>
    public static uint[] Read(Dataset<(Tensor Features, Tensor Labels)>? data)
    {
        if (data is null) return [];
        List<uint> identities = [];
        int batchSize = data.Count > LargeTable ? 4096 : 1;
        foreach (long[] samples in Enumerable.Range(0, data.Count).Select(static sample => (long)sample).Chunk(batchSize))
        {
            using var scope = NewDisposeScope();
            (Tensor features, Tensor labels) = data.Gather(samples, CPU);
            identities.AddRange(Read(cat([ToRows(features), ToRows(labels)], dim: 1)));
        }

        return [.. identities];
    }

    /// <summary>Returns the identity of each row of a batch.</summary>
    public static uint[] Read(Tensor batch)
    {
        using var scope = NewDisposeScope();
        Tensor rows = ToRows(batch);
        return [.. rows.data<double>().ToArray().Chunk((int)rows.shape[1]).Select(Hash)];
    }

    /// <summary>Returns the identity of each pair of a user and an item.</summary>
    public static uint[] Read(SparseRows histories)
    {
        List<uint> identities = [];
        for (int user = 0; user < histories.Count; user++)
        {
            foreach (Cell cell in histories[user]) identities.Add(Hash([user, cell.Index, cell.Weight]));
        }

        return [.. identities];
    }

    /// <summary>Returns a hash of some identities that does not depend on their order.</summary>
    public static uint Digest(IEnumerable<uint> identities) => identities.Order().Aggregate(uint.MaxValue, BitOperations.Crc32C);

    private static Tensor ToRows(Tensor batch) => batch.detach().reshape(batch.shape[0], -1).to(float64).contiguous();

    private static uint Hash(double[] values) => values.Aggregate(
        uint.MaxValue, static (hash, value) => BitOperations.Crc32C(hash, (ulong)(long)Math.Round(value / Resolution)));
}

/// <summary>The identities of the rows with which a fit began.</summary>
/// <param name="Training">The rows that it trains on.</param>
/// <param name="HeldOut">Its validation and test rows.</param>
internal sealed record ObservedRows(uint[] Training, uint[] HeldOut);

/// <summary>The short form of a release's <see cref="ObservedRows"/>, which is stored beside its archive.</summary>
/// <param name="TrainingRows">The number of training rows.</param>
/// <param name="TrainingDigest">The digest of their identities.</param>
/// <param name="HeldOut">The identities of the held-out rows that had no copy among the training rows, in four bytes each.</param>
internal sealed record ReleasedRows(int TrainingRows, uint TrainingDigest, byte[] HeldOut)
{
    // The default encoder would escape each plus sign of the Base64 text.
    public static JsonSerializerOptions Json { get; } =
        new(JsonSerializerOptions.Web) { Encoder = JavaScriptEncoder.UnsafeRelaxedJsonEscaping };

    public static ReleasedRows Of(ObservedRows rows)
    {
        uint[] heldOut = [.. rows.HeldOut.Except(rows.Training).Order()];
        byte[] bytes = new byte[heldOut.Length * sizeof(uint)];
        foreach ((int at, uint row) in heldOut.Index()) BinaryPrimitives.WriteUInt32LittleEndian(bytes.AsSpan(at * sizeof(uint)), row);
        return new(rows.Training.Length, RowIdentities.Digest(rows.Training), bytes);
    }

    /// <summary>Returns how many of the rows that the release held out are now trained on.</summary>
    public int CountLeaks(ObservedRows now)
    {
        IEnumerable<uint> heldOut = HeldOut.Chunk(sizeof(uint)).Select(static row => BinaryPrimitives.ReadUInt32LittleEndian(row));
        return heldOut.Intersect(now.Training).Count();
    }
}
