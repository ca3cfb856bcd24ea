using System.Text.Json;
using Skein.Core.Files;
using Skein.ParameterServer.Optimizers;
using Skein.Training.Checkpointing;
using static TorchSharp.torch;

namespace Skein.Training.Migrations;

/// <summary>Reads the files <c>shard-N.ckpt</c> that the parameter servers of release 3c5282c wrote.</summary>
/// <remarks>
/// Each holds a magic number, the version, the shard's layout as JSON, its number of updates, every slice with its optimizer state, every
/// table's updated rows, and the magic number again. Slices are flat: only the model knows the parameters' shapes.
/// </remarks>
internal static class ServerShardFiles
{
    private const uint Magic = 0x534B5053;

    private static readonly StoredFormat Format = new("skein-server-shard", 1);

    /// <summary>Tells whether a file is a shard's checkpoint.</summary>
    public static bool IsShard(string file) => file.Split('-', '.') is ["shard", var number, "ckpt"] && int.TryParse(number, out _);

    /// <summary>Reads all shards of a folder. The caller disposes the tensors.</summary>
    /// <returns>The parts, and the number of updates that every shard has applied.</returns>
    /// <exception cref="InvalidDataException">A file is damaged, newer, or of another model.</exception>
    public static (IReadOnlyList<StateTensor> Parts, long Updates) Read(CheckpointStorage storage, nn.Module model)
    {
        Dictionary<string, long[]> shapes =
            model.named_parameters().ToDictionary(static one => one.name, static one => one.parameter.shape);
        var parts = new List<StateTensor>();
        Dictionary<string, SavedTable> tables = ModuleTree.OfType<RemoteEmbedding>(model).DistinctBy(static one => one.Spec.Name)
            .ToDictionary(static one => one.Spec.Name, static one => new SavedTable(one.Spec));
        IReadOnlyDictionary<string, long> files = storage.Files("");
        long updates = long.MaxValue;
        foreach (string file in Enumerable.Range(0, files.Keys.Count(IsShard)).Select(static shard => $"shard-{shard}.ckpt"))
        {
            string path = $"{storage.Name}/{file}";
            if (!files.TryGetValue(file, out long length)) throw new InvalidDataException($"{path} is missing");
            using var reader = new BinaryReader(new BufferedStream(storage.OpenRead("", file, 0, length)));
            try
            {
                if (reader.ReadUInt32() != Magic) throw new InvalidDataException("it lacks a parameter-server checkpoint header");
                Format.Check(path, reader.ReadInt32());
                byte[] json = reader.ReadBytes((int)Math.Clamp(reader.ReadInt32(), 0, length));
                Layout layout = JsonSerializer.Deserialize<Layout>(json) is { Slices: not null, Tables: not null } read
                    ? read
                    : throw new InvalidDataException("its layout is damaged");
                updates = Math.Min(updates, Math.Max(0, reader.ReadInt64()));
                foreach (Slice slice in layout.Slices) parts.AddRange(ReadSlice(reader, slice, shapes));
                foreach (JsonElement _ in layout.Tables) ReadTable(reader, tables);
                if (reader.ReadUInt32() != Magic) throw new InvalidDataException("its end marker is damaged");
            }
            catch (Exception error) when (error is EndOfStreamException or JsonException or InvalidDataException
                && !StoredFormat.IsNewer(error))
            {
                throw new InvalidDataException($"{path} cannot be loaded: {error.Message}", error);
            }
        }

        parts.AddRange(tables.Values.SelectMany(static table => table.State()));
        return (parts, updates);
    }

    private static IEnumerable<StateTensor> ReadSlice(BinaryReader reader, Slice slice, Dictionary<string, long[]> shapes)
    {
        TensorSlice whole = TensorSlice.Whole(
            shapes.GetValueOrDefault(slice.Parameter ?? "") ?? throw new InvalidDataException($"this model has no '{slice.Parameter}'"));
        if (slice.Start < 0 || slice.Length < 0 || slice.Start > whole.Count - slice.Length)
        {
            throw new InvalidDataException(
                $"it has {slice.Length} elements of '{slice.Parameter}' from {slice.Start} on, and this model has {whole.Count} in all");
        }

        var placement = new Placement(whole.Range(slice.Start, slice.Length));
        yield return new StateTensor("model", slice.Parameter!, ReadFloats(reader, slice.Length), placement);
        string[] fields = Fields(reader);
        if (reader.ReadInt32() != slice.Length) throw new InvalidDataException($"the optimizer state of '{slice.Parameter}' is damaged");
        long steps = reader.ReadInt64();
        foreach (string field in fields)
        {
            yield return new StateTensor($"optimizer.{field}", slice.Parameter!, ReadFloats(reader, slice.Length), placement);
        }

        // Adam and Adagrad count their steps.
        if (fields is ["exp_avg" or "sum", ..])
        {
            yield return new StateTensor("optimizer.step", slice.Parameter!, tensor(steps), Placement.Whole());
        }
    }

    private static void ReadTable(BinaryReader reader, Dictionary<string, SavedTable> tables)
    {
        string name = reader.ReadString();
        SavedTable table = tables.GetValueOrDefault(name) ?? throw new InvalidDataException(
            $"this model has no {nameof(RemoteEmbedding)} '{name}': resume with the parameter-server strategy");
        (long rows, int dimension, float deviation) = (reader.ReadInt64(), reader.ReadInt32(), reader.ReadSingle());
        // The seed of rows that were never updated is the job's.
        reader.ReadInt64();
        table.Read(reader, new EmbeddingSpec(name, rows, dimension, deviation), Fields(reader).Length);
    }

    private static string[] Fields(BinaryReader reader) => ((ServerOptimizerKind)reader.ReadByte(), reader.ReadInt32()) switch
    {
        (ServerOptimizerKind.Sgd, 0) => [],
        (ServerOptimizerKind.Momentum, 1) => ["momentum_buffer"],
        (ServerOptimizerKind.Adam, 2) => ["exp_avg", "exp_avg_sq"],
        (ServerOptimizerKind.Adam, 3) => ["exp_avg", "exp_avg_sq", "max_exp_avg_sq"],
        (ServerOptimizerKind.Adagrad, 1) => ["sum"],
        var (optimizer, vectors) => throw new InvalidDataException($"it claims {vectors} state vectors of the optimizer {optimizer}"),
    };

    private static Tensor ReadFloats(BinaryReader reader, long count)
    {
        Tensor values = empty(count, float32);
        reader.ReadExactly(values.bytes);
        return values;
    }

    private sealed record Layout(IReadOnlyList<Slice> Slices, IReadOnlyList<JsonElement> Tables);

    private readonly record struct Slice(string? Parameter, long Start, int Length);
}
