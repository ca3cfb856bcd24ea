using System.Buffers.Binary;
using System.Globalization;
using System.Text.Json;
using Skein.Core.Files;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Writes safetensors files from tensors that can be enumerated only once. The header comes first in a file but is known last, so the
/// values are staged in a temporary file.
/// </summary>
internal sealed class SafeTensorsWriter : IDisposable
{
    private const int CopyBytes = 1 << 20;

    private readonly FileStream staged;
    private readonly Dictionary<string, Action<Stream>> deferred = [];

    /// <param name="beside">The path next to which the temporary file is created.</param>
    public SafeTensorsWriter(string beside)
    {
        Directory.CreateDirectory(Path.GetDirectoryName(Path.GetFullPath(beside))!);
        staged = new FileStream(
            $"{beside}.{Guid.NewGuid():N}.tmp-values", FileMode.CreateNew, FileAccess.ReadWrite, FileShare.None, 1 << 16,
            FileOptions.DeleteOnClose);
    }

    /// <summary>Copies the tensors to the temporary file, and returns their byte ranges in it.</summary>
    public List<SafeTensor> Stage(IEnumerable<(string Name, Tensor Value)> tensors)
    {
        var entries = new List<SafeTensor>();
        foreach ((string name, Tensor value) in tensors)
        {
            MissingWeights.Check(name, value);
            long begin = staged.Position;
            TensorStream.Write(value, staged.Write);
            entries.Add(new SafeTensor(name, value.dtype, value.shape, begin, staged.Position));
        }

        // Rejects duplicate names and unsupported dtypes before the first shard is written.
        SafeTensorsHeader.Write(entries);
        return entries;
    }

    /// <summary>Describes a float32 tensor that is never in memory: <see cref="WriteFile"/> calls a function for its bytes.</summary>
    public SafeTensor Defer(string name, long[] shape, Action<Stream> write)
    {
        deferred.Add(name, write);
        return new(name, ScalarType.Float32, shape, 0, shape.Aggregate((long)sizeof(float), static (bytes, size) => checked(bytes * size)));
    }

    /// <summary>Writes staged and deferred tensors as one file.</summary>
    public void WriteFile(string path, IEnumerable<SafeTensor> tensors)
    {
        // The format allows no gaps, so only descending element sizes keep every tensor aligned.
        SafeTensor[] ordered = [.. tensors.OrderByDescending(static tensor => tensor.Type.ElementSize())];
        long end = 0;
        List<SafeTensor> entries = [];
        foreach (SafeTensor tensor in ordered)
        {
            entries.Add(tensor with { Begin = end, End = end + (tensor.End - tensor.Begin) });
            end = entries[^1].End;
        }

        byte[] header = SafeTensorsHeader.Write(entries, withMetadata: true);
        DurableFile.Write(path, file =>
        {
            var buffer = new byte[CopyBytes];
            BinaryPrimitives.WriteUInt64LittleEndian(buffer, (ulong)header.Length);
            file.Write(buffer, 0, sizeof(ulong));
            file.Write(header);
            foreach (SafeTensor tensor in ordered)
            {
                if (deferred.TryGetValue(tensor.Name, out Action<Stream>? write))
                {
                    write(file);
                    continue;
                }

                staged.Position = tensor.Begin;
                for (long remaining = tensor.End - tensor.Begin; remaining > 0; remaining -= CopyBytes)
                {
                    Span<byte> piece = buffer.AsSpan(0, (int)Math.Min(CopyBytes, remaining));
                    staged.ReadExactly(piece);
                    file.Write(piece);
                }
            }
        });
    }

    /// <summary>Writes staged tensors as shards, and then the index that lists them.</summary>
    public void WriteShards(string index, IReadOnlyList<SafeTensor> tensors, long maxShardBytes)
    {
        var shards = new List<List<SafeTensor>>();
        foreach (SafeTensor tensor in tensors)
        {
            if (shards is not [.., var last] || tensor.End - last[0].Begin > maxShardBytes) shards.Add([]);
            shards[^1].Add(tensor);
        }

        var files = new Dictionary<string, string>();
        foreach ((int i, List<SafeTensor> shard) in shards.Index())
        {
            string name = string.Create(CultureInfo.InvariantCulture, $"model-{i + 1:D5}-of-{shards.Count:D5}.safetensors");
            WriteFile(Path.Combine(Path.GetDirectoryName(index)!, name), shard);
            foreach (SafeTensor tensor in shard) files.Add(tensor.Name, name);
        }

        var content = new { metadata = new { total_size = staged.Length }, weight_map = files };
        DurableFile.Write(index, file => JsonSerializer.Serialize(file, content));
    }

    public void Dispose() => staged.Dispose();
}
