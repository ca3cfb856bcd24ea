using System.Buffers.Binary;
using System.Text.Json;
using Skein.Core.Files;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>A tensor in a file whose values have not been read yet.</summary>
/// <param name="Name">The tensor's name.</param>
/// <param name="Shape">The tensor's shape.</param>
/// <param name="Entry">The tensor's location in its file.</param>
/// <param name="Read">Reads the tensor into CPU memory; the caller must dispose the result.</param>
internal sealed record StoredTensor(string Name, long[] Shape, SafeTensorsEntry Entry, Func<Tensor> Read);

/// <summary>Opens a safetensors file, or all shards of an index, and validates every header before any value is read.</summary>
internal sealed class SafeTensorsReader : IDisposable
{
    /// <summary>The standard name of a shard index.</summary>
    public const string IndexName = "model.safetensors.index.json";

    private readonly List<FileStream> files = [];

    private SafeTensorsReader() { }

    /// <summary>The tensors in storage order; readable until this is disposed.</summary>
    public IReadOnlyList<StoredTensor> Tensors { get; private set; } = [];

    /// <summary>Returns the path of the model file or shard index in a directory; null if it has neither.</summary>
    public static string? ModelIn(string directory) =>
        Array.Find([Path.Combine(directory, "model.safetensors"), Path.Combine(directory, IndexName)], File.Exists);

    /// <inheritdoc cref="SafeTensors.Read(string)"/>
    public static SafeTensorsReader Open(string path)
    {
        if (Directory.Exists(path))
        {
            path = ModelIn(path) ?? throw new FileNotFoundException($"{path} contains neither model.safetensors nor {IndexName}");
        }

        var reader = new SafeTensorsReader();
        try
        {
            reader.Tensors = path.EndsWith(".json", StringComparison.OrdinalIgnoreCase) ? reader.OpenShards(path) : reader.OpenFile(path);
            return reader;
        }
        catch
        {
            reader.Dispose();
            throw;
        }
    }

    public void Dispose() => files.ForEach(static file => file.Dispose());

    private List<StoredTensor> OpenShards(string index)
    {
        var tensors = new List<StoredTensor>();
        foreach (IGrouping<string, string> shard in ReadWeightMap(index))
        {
            string path = Path.Combine(Path.GetDirectoryName(index)!, shard.Key);
            if (shard.Key != Path.GetFileName(shard.Key) || !File.Exists(path))
            {
                throw new InvalidDataException($"{index} lists the shard '{shard.Key}', which is not a file in the same directory");
            }

            HashSet<string> wanted = [.. shard];
            tensors.AddRange(OpenFile(path).Where(tensor => wanted.Remove(tensor.Name)));
            if (wanted.Count > 0) throw new InvalidDataException($"{index} lists '{wanted.First()}' in {shard.Key}, which lacks it");
        }

        return tensors;
    }

    /// <returns>The names of the tensors, grouped by the shard file that holds them.</returns>
    private static IGrouping<string, string>[] ReadWeightMap(string index)
    {
        byte[] json = BoundedFile.ReadAllBytes(index, SafeTensorsHeader.MaxBytes);
        try
        {
            using JsonDocument document = JsonDocument.Parse(json, new JsonDocumentOptions { AllowDuplicateProperties = false });
            return
            [
                .. document.RootElement.GetProperty("weight_map").EnumerateObject()
                    .GroupBy(static entry => entry.Value.GetString() ?? "", static entry => entry.Name)
                    .OrderBy(static shard => shard.Key, StringComparer.Ordinal),
            ];
        }
        catch (Exception error) when (error is JsonException or InvalidOperationException or KeyNotFoundException)
        {
            throw new InvalidDataException(
                $"{index} is not a valid shard index, whose 'weight_map' maps tensor names to files: {error.Message}", error);
        }
    }

    private List<StoredTensor> OpenFile(string path)
    {
        FileStream file = File.OpenRead(path);
        files.Add(file);
        IReadOnlyList<SafeTensor> tensors = WithPathInErrors(path, () => ReadHeader(file));
        long valuesOffset = file.Position;
        return [.. tensors.Select(Describe)];

        StoredTensor Describe(SafeTensor tensor) => new(tensor.Name, tensor.Shape, new(path, valuesOffset, tensor), () => Read(tensor));

        Tensor Read(SafeTensor tensor) => WithPathInErrors(path, () =>
        {
            file.Position = valuesOffset + tensor.Begin;
            return TensorStream.Read(file, tensor.Name, tensor.Shape, tensor.Type);
        });
    }

    private static IReadOnlyList<SafeTensor> ReadHeader(FileStream file)
    {
        Span<byte> prefix = stackalloc byte[sizeof(ulong)];
        file.ReadExactly(prefix);
        if (prefix.SequenceEqual("version "u8)) throw new InvalidDataException("it is a Git LFS pointer; run 'git lfs pull' in its folder");
        long remaining = file.Length - prefix.Length;
        byte[] header = SafeTensorsHeader.Allocate(BinaryPrimitives.ReadUInt64LittleEndian(prefix), remaining);
        file.ReadExactly(header);
        return SafeTensorsHeader.Read(header, remaining - header.Length);
    }

    private static T WithPathInErrors<T>(string path, Func<T> read)
    {
        try
        {
            return read();
        }
        catch (Exception error) when (error is InvalidDataException or EndOfStreamException or JsonException or InvalidOperationException)
        {
            // InvalidOperationException: the header has text that is not UTF-8.
            throw new InvalidDataException($"{path} is damaged or not a safetensors file: {error.Message}", error);
        }
    }
}
