using System.Text;
using System.Text.Json;
using System.Text.Json.Serialization;
using Skein.Core.Files;
using Skein.Core.Migrations;
using Skein.Core.Numerics;
using Skein.Training.Checkpointing.Transfer;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>
/// A checkpoint's <c>index.json</c>: the training progress and the location of every tensor slice. The file is written last, so its
/// presence marks the checkpoint as complete. Immutable.
/// </summary>
/// <remarks>
/// Each tensor (<see cref="SavedTensor"/>) is stored as rectangular slices (<see cref="SavedSlice"/>) in the safetensors files beside the
/// index. An index with very many slices lists them in a compact binary form, as version 2 of the format.
/// </remarks>
internal sealed partial record CheckpointIndex
{
    /// <summary>The name of the file.</summary>
    internal const string FileName = "index.json";

    /// <summary>The value of <see cref="Format"/>.</summary>
    internal const string FormatName = "skein-checkpoint";

    /// <summary>The <see cref="Version"/> that lists slices as JSON.</summary>
    internal const int PlainVersion = 1;

    /// <summary>The <see cref="Version"/> that has <see cref="PackedSlices"/>.</summary>
    internal const int PackedVersion = 2;

    /// <summary>The largest file that is written or read.</summary>
    internal const int MaxBytes = 512 << 20;

    // This many slices take up to 10 MB as plain JSON.
    private const int MaxPlainSlices = 20_000;

    private static ReadOnlySpan<byte> ChecksumField => ",\"crc32c\":"u8;

    private static readonly JsonSerializerOptions Json = new()
    {
        PropertyNamingPolicy = JsonNamingPolicy.SnakeCaseLower,
    };

    /// <summary>The name of the format: <c>skein-checkpoint</c>.</summary>
    public required string Format { get; init; }

    /// <summary>The version of the format.</summary>
    public required int Version { get; init; }

    /// <summary>The number of optimizer steps completed when the checkpoint was saved.</summary>
    public required long Step { get; init; }

    /// <summary>The training progress (epoch, step and sample counts) when the checkpoint was saved.</summary>
    public required TrainingPosition Position { get; init; }

    /// <summary>The world size, strategy and device mesh of the job that wrote the checkpoint.</summary>
    public required CheckpointWorld World { get; init; }

    /// <summary>The dataset's name, from <see cref="CheckpointNote"/>.</summary>
    public string? Workload { get; init; }

    /// <summary>The model's name, from <see cref="CheckpointNote"/>.</summary>
    public string? Model { get; init; }

    /// <summary>The run's command line, from <see cref="CheckpointNote"/>.</summary>
    public string? Command { get; init; }

    /// <summary>The version of Skein that wrote the checkpoint.</summary>
    public string? SkeinVersion { get; init; }

    /// <summary>The size in bytes of each of the checkpoint's files, by file name.</summary>
    public required IReadOnlyDictionary<string, long> Files { get; init; }

    /// <summary>
    /// The location of each rank's saved random number generator state. These states are also listed in <see cref="Tensors"/>, under the
    /// name <c>random</c> or <c>random.stage-S-of-N</c>.
    /// </summary>
    public IReadOnlyList<SavedSlice> Random { get; init; } = [];

    /// <summary>The metadata of every saved tensor: its name, dtype, shape and the location of its slices.</summary>
    public required IReadOnlyList<SavedTensor> Tensors { get; init; }

    /// <summary>The inputs of the order of samples; null for streams, custom loops and checkpoints that do not record them.</summary>
    [JsonInclude]
    [JsonPropertyName("sample_order")]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    internal SampleOrder? Order { get; init; }

    /// <summary>The version of the rules that split and preprocessed the data (<see cref="CheckpointNote.DataRules"/>).</summary>
    [JsonInclude]
    [JsonPropertyName("data_rules")]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    internal int? DataRules { get; init; }

    /// <summary>The <see cref="ResumedData.Value"/> of a run without <see cref="DataRules"/>; null if it is not recorded.</summary>
    [JsonInclude]
    [JsonPropertyName("prepared_data")]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    internal string? PreparedData { get; init; }

    /// <summary>The version of the Delta Lake table that the job read (<see cref="CheckpointNote.DataVersion"/>).</summary>
    [JsonInclude]
    [JsonPropertyName("data_version")]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    internal long? DataVersion { get; init; }

    /// <summary>
    /// The description of the model, with which the checkpoint can be loaded as one (<see cref="CheckpointNote.ModelOutline"/>).
    /// </summary>
    [JsonInclude]
    [JsonPropertyName("model_outline")]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    internal string? ModelOutline { get; init; }

    /// <summary>The job's options that shape the model, by flag; null if none are recorded, as by a program's trainer.</summary>
    [JsonInclude]
    [JsonPropertyName("options")]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    internal IReadOnlyDictionary<string, string>? Options { get; init; }

    /// <summary>
    /// The settings that Skein chose itself for the job, such as the model, so that a resume repeats them; null if none are recorded,
    /// as by a program's trainer.
    /// </summary>
    [JsonInclude]
    [JsonPropertyName("resolved")]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    internal string? Resolved { get; init; }

    /// <summary>Whether the default interval, a preemption or a failure caused the checkpoint, so that Skein may delete it.</summary>
    [JsonInclude]
    [JsonPropertyName("automatic")]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
    internal bool IsAutomatic { get; init; }

    /// <summary>Whether an optional interval or an optional stop has caused the checkpoint, so that it blocks no program.</summary>
    [JsonInclude]
    [JsonPropertyName("optional")]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
    internal bool IsOptional { get; init; }

    /// <summary>Whether the weights are NaN or infinite.</summary>
    [JsonInclude]
    [JsonPropertyName("non_finite")]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
    internal bool IsNonFinite { get; init; }

    /// <summary>Whether the learning rate begins its final decay here, which makes it the best start of a longer run.</summary>
    [JsonInclude]
    [JsonPropertyName("precedes_decay")]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
    internal bool PrecedesDecay { get; init; }

    /// <summary>The training time that has led to the checkpoint, over all attempts; 0 if it is not known.</summary>
    [JsonInclude]
    [JsonPropertyName("trained_seconds")]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
    internal double TrainedSeconds { get; init; }

    /// <summary>The ranges of steps that the run skips (<see cref="ICheckpointedJob.SkipSteps"/>).</summary>
    [JsonInclude]
    [JsonPropertyName("skip_steps")]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    internal string? SkipSteps { get; init; }

    /// <summary>
    /// The tag of the per-rank state on the hosts' disks (<see cref="HostCopies"/>); null if the checkpoint holds that state itself.
    /// </summary>
    [JsonInclude]
    [JsonPropertyName("rank_state")]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    internal string? RankState { get; init; }

    /// <summary>The facts about a custom loop that calls <see cref="TrainingCheckpoints"/> itself; null if there are none.</summary>
    [JsonInclude]
    [JsonPropertyName("custom_loop")]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    internal CustomLoopNote? CustomLoop { get; init; }

    /// <summary>The total size of <see cref="Files"/>.</summary>
    internal long Bytes => Files.Values.Sum();

    /// <summary>Returns the index of one rank's checkpoint at a position, without files and tensors.</summary>
    internal static CheckpointIndex Empty(TrainingPosition position, string strategy, string? mesh = null) => new()
    {
        Format = FormatName,
        Version = PlainVersion,
        Step = position.TotalSteps,
        Position = position,
        World = new CheckpointWorld(1, strategy, mesh),
        SkeinVersion = typeof(CheckpointIndex).Assembly.GetName().Version?.ToString(3),
        Files = new Dictionary<string, long>(),
        Tensors = [],
    };

    /// <summary>Returns the version in which an index of these tensors is written.</summary>
    internal static int ChooseVersion(IEnumerable<SavedTensor> tensors) =>
        tensors.Sum(static tensor => tensor.Slices.Count) > MaxPlainSlices ? PackedVersion : PlainVersion;

    /// <summary>Serializes the index as JSON, whose last member is the checksum of all preceding bytes.</summary>
    internal byte[] Write()
    {
        ReadOnlySpan<byte> members = JsonSerializer.SerializeToUtf8Bytes(Version == PackedVersion ? Pack() : this, Json).AsSpan()[..^1];
        byte[] file = [.. members, .. ChecksumField, .. Encoding.UTF8.GetBytes($"{Crc32C.Of(members)}}}")];
        return file.Length <= MaxBytes ? file : throw new IOException($"its index has {file.Length} bytes, and the limit is {MaxBytes}");
    }

    /// <summary>Parses and validates an <c>index.json</c>.</summary>
    /// <param name="json">The bytes of the file.</param>
    /// <param name="name">The file's path, for error messages.</param>
    /// <exception cref="InvalidDataException">The file is not an index, or is inconsistent; the message says why.</exception>
    internal static CheckpointIndex Read(ReadOnlySpan<byte> json, string name)
    {
        new StoredFormat(FormatName, PackedVersion).Check(name, json);
        try
        {
            CheckpointIndex index = JsonSerializer.Deserialize<CheckpointIndex>(json, Json)
                ?? throw new InvalidDataException("it is null");
            index.Check();
            if (index.Version == PackedVersion) index = index.Unpack();
            foreach (SavedTensor tensor in index.Tensors) tensor.Check(index.Files);
            int checksumAt = json.LastIndexOf(ChecksumField);
            bool isIntact = checksumAt >= 0
                && Encoding.UTF8.GetString(json[(checksumAt + ChecksumField.Length)..]) == $"{Crc32C.Of(json[..checksumAt])}}}";
            return isIntact ? index : throw new InvalidDataException("its checksum does not match");
        }
        catch (Exception error) when (
            error is JsonException or InvalidDataException or OverflowException or FormatException or EndOfStreamException)
        {
            throw new InvalidDataException($"{name} is damaged or not a checkpoint index: {error.Message}", error);
        }
    }

    private CheckpointIndex Pack()
    {
        Dictionary<string, int> files = Files.Keys.Index().ToDictionary(static file => file.Item, static file => file.Index);
        return this with { Tensors = [.. Tensors.Select(PackTensor)] };

        SavedTensor PackTensor(SavedTensor tensor) => tensor with { Slices = [], Packed = PackedSlices.Encode(tensor, files) };
    }

    private CheckpointIndex Unpack()
    {
        string[] files = [.. Files.Keys];
        return this with { Tensors = [.. Tensors.Select(UnpackTensor)] };

        SavedTensor UnpackTensor(SavedTensor tensor) =>
            tensor.Packed is null ? tensor : tensor with { Slices = new PackedSlices(tensor, files), Packed = null };
    }

    private void Check()
    {
        if (Format != FormatName) throw new InvalidDataException($"its format is '{Format}'");
        if (Version is not (PlainVersion or PackedVersion))
        {
            throw new InvalidDataException(
                $"its version is {Version}, and {PlainVersion} and {PackedVersion} are read: use the version of Skein that wrote it");
        }

        if (World is not { Size: > 0, Strategy: not null } || Files is null || Tensors is null || Tensors.Contains(null!) || Random is null)
        {
            throw new InvalidDataException("it lacks a valid 'world', 'files', 'random' or 'tensors' field");
        }

        if (Step < 0 || Position.ToNumbers().Any(static number => number < 0))
        {
            throw new InvalidDataException("its 'step' or 'position' is negative");
        }

        if (TrainedSeconds is < 0 or > int.MaxValue) throw new InvalidDataException($"its 'trained_seconds' is {TrainedSeconds}");
        if (CustomLoop is { GivenSteps: < 0 } or { LearningRates: { First: null } or { Saved: null } })
        {
            throw new InvalidDataException("its 'custom_loop' has negative steps or lacks learning rates");
        }

        StepRanges.Parse(SkipSteps);
        foreach ((string file, long length) in Files)
        {
            if (file.Length == 0 || file != Path.GetFileName(file) || file is "." or ".." || file.Contains('\\', StringComparison.Ordinal))
            {
                throw new InvalidDataException($"'{file}' is not the name of a file in the same folder");
            }

            if (length < 0) throw new InvalidDataException($"{file} has {length} bytes");
        }

        if (Tensors.Select(static tensor => tensor.Name).Distinct().Count() != Tensors.Count)
        {
            throw new InvalidDataException("two tensors have the same name");
        }
    }
}

/// <summary>The world size, strategy and device mesh of the job that wrote a checkpoint.</summary>
/// <param name="Size">The number of ranks.</param>
/// <param name="Strategy">The strategy's name.</param>
/// <param name="Mesh">The device mesh, as in <c>dp=2,pp=2</c>; null without one.</param>
internal sealed record CheckpointWorld(int Size, string Strategy, string? Mesh = null);

/// <summary>The metadata of one tensor in a checkpoint: its name, dtype, shape, resharding rule and the location of its slices.</summary>
/// <param name="Name">The tensor's name, as in <see cref="StateTensor.Name"/>.</param>
/// <param name="Dtype">The element type as safetensors names it: <c>F32</c>, <c>I64</c>, ….</param>
/// <param name="Shape">The shape of the full tensor.</param>
/// <param name="Rule">
/// The resharding rule: <c>sharded</c>, <c>replicated</c>, <c>averaged</c>, <c>per-rank</c> or <c>dropped</c>.
/// </param>
/// <param name="Slices">The tensor's slices; for the last three rules, those of every copy.</param>
/// <param name="Copies">The number of per-rank copies; 1 for a sharded or replicated tensor.</param>
internal sealed record SavedTensor(
    string Name, string Dtype, IReadOnlyList<long> Shape, string Rule, IReadOnlyList<SavedSlice> Slices, int Copies = 1)
{
    // There is one copy for each rank, so this bounds the world size.
    private const int MaxCopies = 1 << 20;

    private static readonly Dictionary<string, StateRule> Rules = new()
    {
        ["sharded"] = StateRule.Placed,
        ["replicated"] = StateRule.Placed,
        ["averaged"] = StateRule.Averaged,
        ["per-rank"] = StateRule.PerRank,
        ["dropped"] = StateRule.Dropped,
    };

    /// <summary>The element type.</summary>
    [JsonIgnore]
    public ScalarType Type =>
        SafeTensorsHeader.TypeOf(Dtype) ?? throw new InvalidDataException($"{Name} has elements of the unknown type {Dtype}");

    /// <summary>The size of the full tensor in bytes.</summary>
    [JsonIgnore]
    public long Bytes => SafeTensorsHeader.Bytes(Shape, Type)!.Value;

    /// <summary>The stored form of <see cref="PackedSlices"/>; null in an index that has been read.</summary>
    [JsonInclude]
    [JsonPropertyName("packed_slices")]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    internal byte[]? Packed { get; init; }

    /// <summary>The parsed <see cref="Rule"/>.</summary>
    internal StateRule StateRule => Rules[Rule];

    /// <summary>Returns the name under which a resharding rule is stored.</summary>
    internal static string NameOf(StateRule rule, bool isFullTensor) =>
        rule == StateRule.Placed && isFullTensor ? "replicated" : Rules.First(entry => entry.Value == rule).Key;

    /// <exception cref="InvalidDataException">A field is missing, or a slice lies outside the tensor or its file.</exception>
    internal void Check(IReadOnlyDictionary<string, long> files)
    {
        if (string.IsNullOrEmpty(Name) || Shape is null || Slices is null || Rule is null || !Rules.ContainsKey(Rule)
            || Copies is < 1 or > MaxCopies)
        {
            throw new InvalidDataException($"the tensor '{Name}' lacks a valid 'name', 'shape', 'rule', 'slices' or 'copies' field");
        }

        if (Shape.Count > TensorStream.MaxDimensions) throw new InvalidDataException($"{Name} has {Shape.Count} dimensions");
        if (Shape.Any(static length => length < 0) || SafeTensorsHeader.Bytes(Shape, Type) is null)
        {
            throw new InvalidDataException($"tensor {Name} has a negative or oversized shape [{string.Join(", ", Shape)}]");
        }

        SavedSlice? previous = null;
        long? bytes = null;
        foreach (SavedSlice slice in Slices)
        {
            // A box is a slice's offset and shape. Per-rank copies repeat the same box, which is measured only once.
            if (slice?.SharesBoxWith(previous) != true) bytes = MeasureBox(slice);
            previous = slice;
            bool fits = slice is { File: not null, Key: not null, Copy: >= 0 } && slice.Copy < Copies
                && files.TryGetValue(slice.File, out long length) && bytes <= length
                && (slice.Crc32cOfBlocks is not { } checksums || checksums.Count == BlockChecksums.Count(bytes ?? 0));
            if (!fits)
            {
                throw new InvalidDataException(
                    $"a slice of {Name} does not lie within [{string.Join(", ", Shape)}], or not within one of the files");
            }
        }

        if (previous is null) throw new InvalidDataException($"the tensor '{Name}' has no 'slices'");
    }

    /// <summary>Returns a slice's size in bytes; null unless it lies within the tensor.</summary>
    private long? MeasureBox(SavedSlice? slice)
    {
        if (slice?.Offset is null || slice.Shape is null) return null;
        if (slice.Offset.Count != Shape.Count || slice.Shape.Count != Shape.Count) return null;
        for (int dimension = 0; dimension < Shape.Count; dimension++)
        {
            long start = slice.Offset[dimension];
            if (start < 0 || slice.Shape[dimension] < 0 || slice.Shape[dimension] > Shape[dimension] - start) return null;
        }

        return SafeTensorsHeader.Bytes(slice.Shape, Type);
    }
}

/// <summary>The location and checksum of one rectangular slice of a checkpointed tensor, which is stored in a single file.</summary>
/// <param name="File">The safetensors file beside the index that holds the slice.</param>
/// <param name="Key">The slice's name in that file.</param>
/// <param name="Offset">The slice's offset in each dimension of the full tensor.</param>
/// <param name="Shape">The slice's shape.</param>
/// <param name="Crc32c">The CRC-32C of the slice's bytes (RFC 3720).</param>
/// <param name="Copy">The per-rank copy that the slice belongs to.</param>
internal sealed record SavedSlice(string File, string Key, IReadOnlyList<long> Offset, IReadOnlyList<long> Shape, uint Crc32c, int Copy = 0)
{
    /// <summary>The <see cref="BlockChecksums"/>, which verify a range of the slice; null if the slice is one block.</summary>
    [JsonInclude]
    [JsonPropertyName("crc32c_of_blocks")]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    internal IReadOnlyList<uint>? Crc32cOfBlocks { get; init; }

    /// <summary>Returns the key of a tensor's n-th slice within one file, counted from 1.</summary>
    internal static string KeyOf(string tensor, int number) => number == 1 ? tensor : $"{tensor}#{number}";

    /// <summary>Returns whether two slices reference the same offset and shape objects, as a tensor's packed copies do.</summary>
    internal bool SharesBoxWith(SavedSlice? other) => ReferenceEquals(Offset, other?.Offset) && ReferenceEquals(Shape, other?.Shape);
}
