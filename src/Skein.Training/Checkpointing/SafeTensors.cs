using Skein.Core.Files;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Reads and writes the <c>safetensors</c> format, as one file or as shards listed in <c>model.safetensors.index.json</c>. Tensors keep
/// their dtype and may be of any size; one at a time is in memory. A header or shard index may have at most 100 MB.
/// </summary>
/// <remarks>The supported dtypes are float64, float32, float16, bfloat16, the signed integers, uint8 and bool.</remarks>
public static class SafeTensors
{
    /// <summary>
    /// Writes one file atomically, with <c>format: pt</c> in its metadata and every tensor aligned to its element size. The tensors are
    /// enumerated once, and each is consumed before the next is requested.
    /// </summary>
    /// <exception cref="ArgumentException">Two tensors have the same name, or the format does not support a dtype.</exception>
    public static void Write(string path, IEnumerable<(string Name, Tensor Value)> tensors)
    {
        ArgumentException.ThrowIfNullOrEmpty(path);
        LocalPath.Checked(path);
        ArgumentNullException.ThrowIfNull(tensors);
        using var writer = new SafeTensorsWriter(path);
        writer.WriteFile(path, writer.Stage(tensors));
    }

    /// <summary>
    /// Writes Hugging Face's sharded layout: <c>model-00001-of-0000N.safetensors</c> files, and then <c>model.safetensors.index.json</c>.
    /// </summary>
    /// <param name="directory">The output directory, created if missing.</param>
    /// <param name="tensors">Enumerated once, as in <see cref="Write"/>.</param>
    /// <param name="maxShardBytes">The most tensor bytes in one shard, 1 or more. A larger tensor gets a shard to itself.</param>
    /// <exception cref="ArgumentException">Two tensors have the same name, or the format does not support a dtype.</exception>
    /// <exception cref="IOException">The directory already holds a model; several files cannot be replaced atomically.</exception>
    public static void WriteSharded(string directory, IEnumerable<(string Name, Tensor Value)> tensors, long maxShardBytes)
    {
        ArgumentException.ThrowIfNullOrEmpty(directory);
        LocalPath.Checked(directory);
        ArgumentNullException.ThrowIfNull(tensors);
        ArgumentOutOfRangeException.ThrowIfLessThan(maxShardBytes, 1);
        if (SafeTensorsReader.ModelIn(directory) is { } existing)
        {
            throw new IOException($"{existing} already exists: delete it, or choose another directory");
        }

        string index = Path.Combine(directory, SafeTensorsReader.IndexName);
        using var writer = new SafeTensorsWriter(index);
        writer.WriteShards(index, writer.Stage(tensors), maxShardBytes);
    }

    /// <summary>Lists the tensors in storage order from the headers alone, without reading values or loading LibTorch.</summary>
    /// <inheritdoc cref="Read(string)"/>
    internal static IReadOnlyList<SafeTensorsEntry> List(string path)
    {
        ArgumentException.ThrowIfNullOrEmpty(path);
        using SafeTensorsReader reader = SafeTensorsReader.Open(LocalPath.Checked(path));
        return [.. reader.Tensors.Select(static tensor => tensor.Entry)];
    }

    /// <summary>Enumerates the tensors in storage order. Each is read on demand into CPU memory and belongs to the caller.</summary>
    /// <param name="path">A safetensors file, a shard index (<c>*.json</c>), or a directory with either under its standard name.</param>
    /// <exception cref="InvalidDataException">A file is damaged or has an unsupported dtype; the message names the file.</exception>
    public static IEnumerable<(string Name, Tensor Value)> Read(string path) => Read(path, static _ => true);

    /// <summary>Enumerates the tensors whose names pass <paramref name="include"/>, without reading the others.</summary>
    /// <inheritdoc cref="Read(string)"/>
    public static IEnumerable<(string Name, Tensor Value)> Read(string path, Func<string, bool> include)
    {
        ArgumentException.ThrowIfNullOrEmpty(path);
        LocalPath.Checked(path);
        ArgumentNullException.ThrowIfNull(include);
        return Enumerate();

        IEnumerable<(string, Tensor)> Enumerate()
        {
            using SafeTensorsReader reader = SafeTensorsReader.Open(path);
            foreach (StoredTensor stored in reader.Tensors.Where(stored => include(stored.Name))) yield return (stored.Name, stored.Read());
        }
    }

    /// <summary>
    /// Copies a file into the parameters and buffers of <paramref name="model"/>, converting to their device and dtype. A tied parameter
    /// may be stored under any or all of its names. A file without any buffers, as from <see cref="Strategy.FullParameters"/>, leaves
    /// the model's buffers unchanged.
    /// </summary>
    /// <param name="path">A safetensors file, a shard index (<c>*.json</c>), or a directory with either under its standard name.</param>
    /// <param name="model">The model, not yet sharded by a strategy.</param>
    /// <exception cref="InvalidDataException">
    /// The file is damaged, a name or shape differs, or the names of a tied parameter have different values. The model is unchanged.
    /// </exception>
    public static void Load(string path, nn.Module model) => Load(path, model, strict: true);

    /// <inheritdoc cref="Load(string, nn.Module)"/>
    /// <param name="path">A safetensors file, a shard index (<c>*.json</c>), or a directory with either under its standard name.</param>
    /// <param name="model">The model, not yet sharded by a strategy.</param>
    /// <param name="strict">False loads only the tensors whose name and shape match, of which there must be at least one.</param>
    /// <returns>The names that were not loaded.</returns>
    public static LoadResult Load(string path, nn.Module model, bool strict)
    {
        ArgumentException.ThrowIfNullOrEmpty(path);
        LocalPath.Checked(path);
        ArgumentNullException.ThrowIfNull(model);
        using SafeTensorsReader reader = SafeTensorsReader.Open(path);
        return ModelLoader.Load(path, reader.Tensors, model, strict);
    }
}

/// <summary>The tensors that a partial load skipped, by name.</summary>
/// <param name="MissingKeys">Parameters and buffers of the model that the file lacks.</param>
/// <param name="UnexpectedKeys">Tensors of the file that the model lacks.</param>
/// <param name="MismatchedKeys">Tensors whose shape differs between the file and the model.</param>
public sealed record LoadResult(
    IReadOnlyList<string> MissingKeys, IReadOnlyList<string> UnexpectedKeys, IReadOnlyList<string> MismatchedKeys);
