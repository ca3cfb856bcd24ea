using System.Buffers.Binary;
using System.Security.Cryptography;
using System.Text.Json;
using Skein.Collectives.Files;
using Skein.Core.Runs;
using Skein.Training.Data;
using Skein.Workloads;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>
/// Hashes of some of a run's training samples, by which a later run notices that its held-out samples are not new to the model. They are
/// kept in the run directory, because a model folder is passed on.
/// </summary>
/// <param name="Samples">The number of training samples.</param>
/// <param name="Hashes">The hashes of the features of evenly spaced ones.</param>
internal sealed record TrainedSamples(int Samples, long[] Hashes)
{
    private const string FileName = "trained-samples.json";
    private const int MostKept = 1024, MostCompared = 16_384;

    /// <summary>The smallest hashes of the groups that this run and its initial models trained on, sorted; null if unknown.</summary>
    public int[]? Groups { get; init; }

    /// <summary>Records the samples of a run.</summary>
    public static void Write(string directory, JobSpec spec, TrainingData data)
    {
        var samples = new TrainedSamples(data.Train.Count, HashesOf(data.Train, MostKept, static features => features));
        if (spec.GroupColumn is not null && data.Split is { } split)
        {
            int[] inherited = (spec.InitFrom is { } initial ? Find(ModelFolder.Find(initial))?.Groups : null) ?? [];
            samples = samples with { Groups = [.. split.TrainingKeys().Groups.Union(inherited).Order().Take(MostKept)] };
        }

        DurableFile.Write(Path.Combine(directory, FileName), file => JsonSerializer.Serialize(file, samples, TrainSummary.Json));
    }

    /// <summary>Returns the samples of the run that holds a model folder; null if it has no intact record of them.</summary>
    public static TrainedSamples? Find(string modelFolder)
    {
        string file = Path.Combine(modelFolder, "..", FileName);
        try
        {
            if (Path.GetFileName(modelFolder) != RunFiles.ModelFolder || !File.Exists(file)) return null;
            TrainedSamples? found = JsonSerializer.Deserialize<TrainedSamples>(BoundedFile.ReadAllBytes(file), TrainSummary.Json);
            return found is { Hashes.Length: > 0 } ? found : null;
        }
        catch (Exception error) when (error is JsonException or InvalidDataException or IOException or UnauthorizedAccessException)
        {
            return null;
        }
    }

    /// <summary>Estimates the share of other samples that are among these; 0 if chance explains the matches.</summary>
    /// <param name="heldOut">The other samples.</param>
    /// <param name="toInput">Turns their features into those that this run would have made.</param>
    public double ShareOf(Dataset<(Tensor Features, Tensor Labels)> heldOut, Func<Tensor, Tensor> toInput)
    {
        var counts = Hashes.CountBy(static hash => hash).ToDictionary();
        long[] others = HashesOf(heldOut, MostCompared, toInput);
        // Rows of a few categories repeat by chance, as often as they do among the training samples (Good 1953).
        double chance = others.Length * (1 - ((double)counts.Values.Count(static count => count == 1) / Hashes.Length));
        double excess = others.Count(counts.ContainsKey) - chance;
        return excess > 3 * Math.Sqrt(chance + 1) ? Math.Min(1, excess / others.Length * Samples / Hashes.Length) : 0;
    }

    /// <summary>Estimates the share of other groups that are among these; null if they are unknown.</summary>
    public double? ShareOfGroups(IEnumerable<int> others)
    {
        if (Groups is not [.., var largest]) return null;
        // Up to the largest hash the record is complete, and the other groups in that range are a random sample (Broder 1997).
        int[] comparable = [.. others.Where(group => Groups.Length < MostKept || group <= largest)];
        return comparable.Length == 0 ? null : comparable.Intersect(Groups).Count() / (double)comparable.Length;
    }

    // One at a time, because a batch of texts is padded to its longest.
    private static long[] HashesOf(Dataset<(Tensor Features, Tensor Labels)> data, int most, Func<Tensor, Tensor> toInput)
    {
        var hashes = new long[Math.Min(most, data.Count)];
        for (int i = 0; i < hashes.Length; i++)
        {
            using var scope = NewDisposeScope();
            Tensor features = toInput(data.Gather([(long)i * data.Count / hashes.Length], CPU).Features).contiguous();
            // 48 bits, which every JSON reader holds exactly.
            hashes[i] = BinaryPrimitives.ReadInt64LittleEndian(SHA256.HashData(features.bytes)) >>> 16;
        }

        return hashes;
    }
}
