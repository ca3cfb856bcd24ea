using System.IO.Compression;
using System.Runtime.InteropServices;
using System.Text;
using System.Text.Json;
using System.Text.Json.Serialization;
using Skein.Core.Files;
using Skein.Edge.Runtime;
using Skein.Federated.Devices.Publishing;

namespace Skein.Edge.Federation;

/// <summary>
/// Everything that a device needs to train without LibTorch: a ZIP archive of a manifest and ONNX graphs, without trained weights.
/// </summary>
internal sealed partial class TrainingPackage
{
    /// <summary>The graph from raw columns or pixels to the features, float32 [n, ...].</summary>
    public const string Preprocessing = "preprocessing.onnx";

    /// <summary>The graph from <c>parameters</c>, <c>features</c> and <c>labels</c> to <c>mean_loss</c> and <c>gradient</c>.</summary>
    public const string Gradient = "gradient.onnx";

    /// <summary>The graph from the same inputs to the mean <c>loss</c> and the network's <c>output</c>.</summary>
    public const string Evaluation = "evaluation.onnx";

    /// <summary>The exported model, with zeros in the initializers of the trainable parameters.</summary>
    public const string Model = "model.onnx";

    /// <summary>The model's serialized signature.</summary>
    public const string Signature = "signature";

    private const string ManifestName = "package.json", Name = "the coordinator's training package";

    private static readonly StoredFormat Format = new("skein-training-package", 1);

    private readonly byte[] archive;
    private readonly long largest;

    /// <param name="archive">The package.</param>
    /// <param name="largest">The size limit of each of its files, in bytes.</param>
    /// <exception cref="InvalidDataException">The package is damaged or from a newer version of Skein.</exception>
    internal TrainingPackage(byte[] archive, long largest)
    {
        (this.archive, this.largest) = (archive, largest);
        byte[] manifest = Read(ManifestName);
        Format.Check(Name, manifest);
        try
        {
            Manifest = JsonSerializer.Deserialize(manifest, ManifestJson.Default.PackageManifest)
                ?? throw new JsonException("the manifest is null");
            Length = Manifest.Parameters.Values.Sum();
        }
        catch (Exception error) when (error is JsonException or OverflowException)
        {
            throw new InvalidDataException($"{Name} is damaged: {error.Message}", error);
        }
    }

    internal PackageManifest Manifest { get; }

    /// <summary>The number of trainable values.</summary>
    internal int Length { get; }

    /// <summary>The number of features of a sample.</summary>
    internal int Width => checked((int)Manifest.FeatureShape.Aggregate(1L, static (product, size) => checked(product * size)));

    /// <summary>Builds a package. The same content gives the same bytes, so that devices download it only once.</summary>
    public static byte[] Write(PackageManifest manifest, IEnumerable<(string Name, byte[] Content)> files)
    {
        byte[] json = JsonSerializer.SerializeToUtf8Bytes(manifest, ManifestJson.Default.PackageManifest);
        using var result = new MemoryStream();
        using (var zip = new ZipArchive(result, ZipArchiveMode.Create))
        {
            foreach ((string name, byte[] content) in files.Prepend((ManifestName, json)))
            {
                ZipArchiveEntry entry = zip.CreateEntry(name);
                entry.LastWriteTime = new DateTimeOffset(2000, 1, 1, 0, 0, 0, TimeSpan.Zero);
                using Stream stream = entry.Open();
                stream.Write(content);
            }
        }

        return result.ToArray();
    }

    /// <summary>Extracts a file.</summary>
    internal byte[] Read(string name)
    {
        using var zip = new ZipArchive(new MemoryStream(archive));
        ZipArchiveEntry entry = zip.GetEntry(name) ?? throw new InvalidDataException($"{Name} lacks {name}");
        if (entry.Length > largest)
        {
            throw new InvalidDataException(
                $"{name} of {Name} has {entry.Length} bytes, more than this device's memory limit of {largest}",
                new SizeLimitException());
        }

        var content = new byte[entry.Length];
        using Stream stream = entry.Open();
        stream.ReadExactly(content);
        return content;
    }

    /// <summary>Returns <see cref="Model"/> with the given parameters.</summary>
    internal byte[] ModelWith(ReadOnlySpan<float> parameters)
    {
        const int Graph = 7, Initializer = 5, TensorName = 8, RawData = 9;
        byte[] model = Read(Model);
        Dictionary<string, Range> places = [];
        int start = 0;
        foreach ((string name, int length) in Manifest.Parameters) places[name] = start..(start += length);
        for (var field = new ProtoFields(ProtoFields.Find(model, Graph)); field.MoveNext();)
        {
            if (field.Number != Initializer) continue;
            if (!places.TryGetValue(Encoding.UTF8.GetString(ProtoFields.Find(field.Bytes, TensorName)), out Range place)) continue;
            ReadOnlySpan<byte> values = MemoryMarshal.AsBytes(parameters[place]), zeros = ProtoFields.Find(field.Bytes, RawData);
            if (zeros.Length != values.Length || !model.AsSpan().Overlaps(zeros, out int offset))
            {
                throw new InvalidDataException($"{Name} is damaged: its model does not match its manifest");
            }

            values.CopyTo(model.AsSpan(offset));
        }

        return model;
    }

    [JsonSourceGenerationOptions(
        PropertyNamingPolicy = JsonKnownNamingPolicy.SnakeCaseLower, RespectNullableAnnotations = true,
        RespectRequiredConstructorParameters = true)]
    [JsonSerializable(typeof(PackageManifest))]
    private sealed partial class ManifestJson : JsonSerializerContext;
}

/// <summary>The description of a <see cref="TrainingPackage"/>.</summary>
/// <param name="Parameters">The name and number of values of each trainable parameter, in the order of the vector.</param>
/// <param name="FeatureShape">The shape of one sample's features.</param>
/// <param name="BytesPerSample">An upper bound of the memory that each sample adds to a training step.</param>
/// <param name="IsPositional">Whether the model has no preprocessing, so that each feature is a column of the data.</param>
/// <param name="Target">The column that holds the label.</param>
/// <param name="Labels">The classes in the order of the network's outputs; empty for regression.</param>
/// <param name="Center">For regression, the value that is subtracted from the target.</param>
/// <param name="Spread">For regression, the value that the difference is divided by.</param>
/// <param name="Version">The format's version.</param>
internal sealed record PackageManifest(
    OrderedDictionary<string, int> Parameters, IReadOnlyList<long> FeatureShape, long BytesPerSample, bool IsPositional, string Target,
    IReadOnlyList<string> Labels, float Center, float Spread, int Version = 1);
