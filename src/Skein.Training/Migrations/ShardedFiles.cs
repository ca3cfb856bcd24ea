using System.Text.Json;
using Skein.Core.Files;
using Skein.Training.Checkpointing;
using Skein.Training.Optimizers;
using Skein.Training.Strategies.Sharded;
using TorchSharp.Modules;
using static TorchSharp.torch;
using OptimizerState = Skein.Training.Optimizers.OptimizerState;

namespace Skein.Training.Migrations;

/// <summary>Reads the folder that <c>ShardedDataParallel.Save</c> wrote up to release 0.6.0.</summary>
/// <remarks>
/// <c>part-R-of-N.bin</c> holds a magic number, rank R's shard of every unit in float32, and TorchSharp's serialization of the optimizer.
/// <c>checkpoint.json</c> is written last and names each unit's parameters, but not their shapes: only the model knows those.
/// </remarks>
internal sealed class ShardedFiles
{
    public const string IndexName = "checkpoint.json";

    private const ulong Magic = 0x_31_44_52_48_53_4E_4B_53;
    private const int AlignmentBytes = 64;
    private const int MaxIndexBytes = 1 << 26;

    private static readonly StoredFormat Format = new("skein-sharded", 1);

    private readonly CheckpointStorage storage;
    private readonly IReadOnlyDictionary<string, long> files;
    private readonly Contents index;

    /// <exception cref="InvalidDataException">The index is missing, damaged or newer.</exception>
    public ShardedFiles(CheckpointStorage storage)
    {
        (this.storage, files) = (storage, storage.Files(""));
        string path = $"{storage.Name}/{IndexName}";
        if (!files.TryGetValue(IndexName, out long length))
        {
            throw new InvalidDataException($"{storage.Name} has no complete checkpoint: {IndexName}, which is written last, is missing");
        }

        byte[] json = storage.ReadAll("", IndexName, Math.Min(length, MaxIndexBytes));
        Format.Check(path, json);
        try
        {
            index = JsonSerializer.Deserialize<Contents>(json) is { WorldSize: > 0, Units.Count: > 0 } read
                && read.Units.All(static unit => unit is { Length: > 0, Parameters.Count: > 0 })
                ? read
                : throw new JsonException("it lacks a valid 'WorldSize' or 'Units' field");
        }
        catch (JsonException error)
        {
            throw new InvalidDataException($"{path} is damaged: {error.Message}", error);
        }
    }

    /// <summary>Tells whether a file is a rank's part.</summary>
    public static bool IsPart(string file) => file.Split('-') is ["part", _, "of", var end] && Path.GetExtension(end) == ".bin";

    /// <summary>Loads a folder into a sharded model and its optimizer. Collective.</summary>
    public static void Load(
        string directory, Strategy strategy, ProcessGroup group, IReadOnlyList<ShardedUnit> units, nn.Module model,
        optim.Optimizer optimizer)
    {
        var saved = new ShardedFiles(new FolderStorage(directory));
        if (saved.TryReadShards(group, units, optimizer))
        {
            strategy.OnRestored(model, new HashSet<string>());
            return;
        }

        IReadOnlyList<StateTensor> parts = saved.ReadByName(model);
        var state = new TrainingState([parts]);
        LearnedState.Restore(state, LearnedState.ListParts(strategy, model, optimizer, state), strategy, model);
        foreach (StateTensor part in parts) part.Value.Dispose();
    }

    /// <summary>Reads this rank's part, with the optimizer's settings, if the shards were saved as they are laid out now.</summary>
    private bool TryReadShards(ProcessGroup group, IReadOnlyList<ShardedUnit> units, optim.Optimizer optimizer)
    {
        if (JsonSerializer.Serialize(index) != JsonSerializer.Serialize(Describe(group, units))) return false;
        using var noGradient = no_grad();
        ReadPart(group.Rank, (shards, reader) =>
        {
            WithState(optimizer).load_state_dict(reader);
            foreach ((ShardedUnit unit, Parameter shard) in units.Zip(shards)) unit.Shard.Flat.copy_(shard);
        });
        return true;
    }

    /// <summary>Reads all ranks' parts as pieces of the model's parameters and their optimizer state. The caller disposes them.</summary>
    /// <exception cref="InvalidDataException">The files are damaged, or of another model.</exception>
    public IReadOnlyList<StateTensor> ReadByName(nn.Module model)
    {
        Dictionary<string, Parameter> parameters = model.named_parameters().ToDictionary();
        var parts = new List<StateTensor>();
        foreach (int rank in Enumerable.Range(0, index.WorldSize))
        {
            ReadPart(rank, (shards, reader) =>
            {
                ParameterHolder[] holders =
                [
                    .. index.Units.Zip(shards, (unit, shard) => new ParameterHolder(shard, !unit.IsFrozen, Pieces(unit, rank, parameters))),
                ];
                using OptimizerHelper optimizer = ReadOptimizer(
                    reader, [.. holders.Where(static holder => holder.IsTrained).Select(static holder => holder.Parameter)]);
                parts.AddRange(holders.SelectMany(static holder => holder.Parts("model", holder.Parameter)));
                parts.AddRange(OptimizerState.Of(optimizer, holders));
            });
        }

        return parts;
    }

    private void ReadPart(int rank, Action<Parameter[], BinaryReader> take)
    {
        string name = PartName(rank, index.WorldSize), path = $"{storage.Name}/{name}";
        if (!files.TryGetValue(name, out long length)) throw new InvalidDataException($"{path} is missing: the checkpoint is incomplete");
        using var reader = new BinaryReader(storage.OpenRead("", name, 0, length));
        if (sizeof(ulong) + index.Units.Sum(unit => (double)unit.Length / index.WorldSize * sizeof(float)) > length
            || reader.ReadUInt64() != Magic)
        {
            throw new InvalidDataException($"{path} is truncated, or is not a part of a sharded checkpoint");
        }

        var shards = new List<Parameter>();
        try
        {
            foreach (Unit unit in index.Units)
            {
                using Tensor values = empty(unit.Length / index.WorldSize, float32);
                reader.ReadExactly(values.bytes);
                shards.Add(new Parameter(values.alias()));
            }

            take([.. shards], reader);
        }
        catch (Exception error) when (error is EndOfStreamException or ArgumentException or InvalidDataException)
        {
            throw new InvalidDataException($"{path} cannot be loaded: {error.Message}", error);
        }
        finally
        {
            foreach (Parameter shard in shards) shard.Dispose();
        }
    }

    private List<ParameterPiece> Pieces(Unit unit, int rank, Dictionary<string, Parameter> parameters)
    {
        var pieces = new List<ParameterPiece>();
        long shard = unit.Length / index.WorldSize, start = shard * rank, offset = 0, alignment = 1;
        foreach (string name in unit.Parameters)
        {
            Parameter parameter = parameters.GetValueOrDefault(name) ?? throw new InvalidDataException($"this model has no '{name}'");
            long from = Math.Max(offset, start), to = Math.Min(offset + parameter.numel(), start + shard);
            if (from < to)
            {
                var placement = new Placement(TensorSlice.Whole(parameter.shape).Range(from - offset, to - from));
                pieces.Add(new ParameterPiece(name, placement, from - start));
            }

            alignment = AlignmentBytes / parameter.ElementSize;
            offset += RoundUp(parameter.numel(), alignment);
        }

        long expected = RoundUp(offset, alignment * index.WorldSize);
        return expected == unit.Length
            ? pieces
            : throw new InvalidDataException(
                $"{string.Join(", ", unit.Parameters)} were saved with {unit.Length} elements including padding, and have {expected} in "
                + "this model: build the model that was saved");
    }

    // Only the optimizer that wrote its state can parse it, so a temporary one of that type reads it.
    private static OptimizerHelper ReadOptimizer(BinaryReader reader, Parameter[] shards)
    {
        using var saved = new MemoryStream();
        reader.BaseStream.CopyTo(saved);
        saved.Position = 0;
        using var again = new BinaryReader(saved);
        string type = again.ReadString();
        OptimizerHelper optimizer = type switch
        {
            nameof(SGD) => optim.SGD(shards, 1),
            nameof(Adam) => optim.Adam(shards),
            nameof(AdamW) => optim.AdamW(shards),
            nameof(DistributedAdam) => new DistributedAdam(shards),
            nameof(Adadelta) => optim.Adadelta(shards),
            nameof(Adagrad) => optim.Adagrad(shards),
            nameof(Adamax) => optim.Adamax(shards),
            nameof(ASGD) => optim.ASGD(shards),
            nameof(NAdam) => optim.NAdam(shards),
            nameof(RAdam) => optim.RAdam(shards),
            nameof(RMSProp) => optim.RMSProp(shards),
            nameof(Rprop) => optim.Rprop(shards),
            _ => throw new InvalidDataException($"only ShardedDataParallel.Load, on as many ranks, can read the state of a {type}"),
        };
        saved.Position = 0;
        optimizer.load_state_dict(again);
        return optimizer;
    }

    private static OptimizerHelper WithState(optim.Optimizer optimizer) => optimizer as OptimizerHelper
        ?? throw new ArgumentException(
            $"a {optimizer.GetType().Name} has no state that can be saved: use one of TorchSharp's optimizers", nameof(optimizer));

    private static Contents Describe(ProcessGroup group, IReadOnlyList<ShardedUnit> units) => new(
        group.WorldSize,
        [.. units.Select(static unit => new Unit(unit.Name, unit.Length, [.. unit.Parameters.Select(one => one.Name)], !unit.IsTrained))]);

    private static string PartName(int rank, int worldSize) => $"part-{rank}-of-{worldSize}.bin";

    private static long RoundUp(long value, long unit) => (value + unit - 1) / unit * unit;

    private sealed record Contents(int WorldSize, IReadOnlyList<Unit> Units)
    {
        [System.Text.Json.Serialization.JsonPropertyName("version")]
        public int Version { get; } = Format.Version;
    }

    // The optimizer has no state for a frozen unit; in release 3c5282c it had for every unit.
    private sealed record Unit(string Name, long Length, IReadOnlyList<string> Parameters, bool IsFrozen = false);
}
