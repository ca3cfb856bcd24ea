using System.IO.Compression;
using Skein.Core.Files;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Reads a <c>state_dict</c> that <c>torch.save</c> wrote (PyTorch 1.6 or later), alone or inside a training checkpoint such as
/// <c>{"model": state_dict, "epoch": 3}</c>. No code in the file is executed. Its pickle may have at most 64 MiB and 4 million opcodes.
/// </summary>
public static class PyTorchFile
{
    /// <summary>
    /// Enumerates the tensors of a <c>torch.save</c> file in <c>state_dict</c> order. Each is read on demand into CPU memory, and the
    /// caller must dispose it. A nested <c>state_dict</c> is detected under the key <c>model</c>, <c>state_dict</c> or
    /// <c>model_state_dict</c>, or under any key if the file contains only one <c>state_dict</c>.
    /// </summary>
    /// <exception cref="InvalidDataException">The file is damaged or has no unambiguous <c>state_dict</c>.</exception>
    public static IEnumerable<(string Name, Tensor Value)> Read(string path)
    {
        ArgumentException.ThrowIfNullOrEmpty(path);
        return Enumerate(LocalPath.Checked(path), null);
    }

    /// <summary>Enumerates the tensors of the <c>state_dict</c> stored under <paramref name="key"/>, for example <c>ema</c>.</summary>
    /// <exception cref="InvalidDataException">The file is damaged or has no <c>state_dict</c> under that key.</exception>
    public static IEnumerable<(string Name, Tensor Value)> Read(string path, string key)
    {
        ArgumentException.ThrowIfNullOrEmpty(path);
        ArgumentNullException.ThrowIfNull(key);
        return Enumerate(LocalPath.Checked(path), key);
    }

    /// <summary>Returns the shapes of the tensors that <see cref="Read(string)"/> enumerates, without loading LibTorch.</summary>
    /// <inheritdoc cref="Read(string)" path="/exception"/>
    public static IReadOnlyDictionary<string, long[]> ReadShapes(string path)
    {
        using FileStream file = File.OpenRead(LocalPath.Checked(path));
        using ZipArchive zip = WithPathInErrors(path, () => new ZipArchive(file));
        return WithPathInErrors(path, () => StateDictPickle.Read(new Archive(zip, file.Length).ReadPickle(), null)
            .ToDictionary(static entry => entry.Item1, static entry => entry.Item2.Shape));
    }

    private static IEnumerable<(string Name, Tensor Value)> Enumerate(string path, string? key)
    {
        using FileStream file = File.OpenRead(path);
        using ZipArchive zip = WithPathInErrors(path, () => new ZipArchive(file));
        var archive = WithPathInErrors(path, () => new Archive(zip, file.Length));
        foreach ((string name, PickledTensor tensor) in WithPathInErrors(path, () => StateDictPickle.Read(archive.ReadPickle(), key)))
        {
            yield return (name, WithPathInErrors(path, () => archive.ReadTensor(name, tensor)));
        }
    }

    private static T WithPathInErrors<T>(string path, Func<T> read)
    {
        try
        {
            return read();
        }
        // ZipArchive reports offsets outside the file as IOException or ArgumentException.
        catch (Exception error) when (error is InvalidDataException or IOException or ArgumentException)
        {
            throw new InvalidDataException($"cannot read {path} as a state_dict saved by PyTorch 1.6 or later: {error.Message}", error);
        }
    }

    /// <summary>The entries of the zip archive: one pickle, and the storages that it refers to.</summary>
    private sealed class Archive
    {
        private const int MaxPickleBytes = 64 << 20;

        // Deflate cannot do better, so an entry that claims more is lying about its length.
        private const int MaxCompression = 1032;

        private static readonly Dictionary<string, ScalarType> Types = new()
        {
            ["torch.DoubleStorage"] = ScalarType.Float64,
            ["torch.FloatStorage"] = ScalarType.Float32,
            ["torch.HalfStorage"] = ScalarType.Float16,
            ["torch.BFloat16Storage"] = ScalarType.BFloat16,
            ["torch.LongStorage"] = ScalarType.Int64,
            ["torch.IntStorage"] = ScalarType.Int32,
            ["torch.ShortStorage"] = ScalarType.Int16,
            ["torch.CharStorage"] = ScalarType.Int8,
            ["torch.ByteStorage"] = ScalarType.Byte,
            ["torch.BoolStorage"] = ScalarType.Bool,
        };

        private readonly ZipArchive zip;
        private readonly ZipArchiveEntry pickle;
        private readonly long fileLength;
        private readonly string root;

        // A stride of 0 (expand) lets a few stored bytes describe terabytes. All such tensors together may add only this many bytes.
        private long expansionLeft = 1L << 30;

        public Archive(ZipArchive zip, long fileLength)
        {
            this.zip = zip;
            this.fileLength = fileLength;
            pickle = zip.Entries.FirstOrDefault(static entry => entry.Name == "data.pkl")
                ?? throw new InvalidDataException("it has no data.pkl");
            root = pickle.FullName[..^pickle.Name.Length];
            using Stream? order = zip.GetEntry($"{root}byteorder")?.Open();
            if (order?.ReadByte() == 'b') throw new InvalidDataException("it is big-endian; save it again on a little-endian machine");
        }

        public byte[] ReadPickle()
        {
            if (pickle.Length is < 0 or > MaxPickleBytes)
            {
                throw new InvalidDataException($"its data.pkl has {pickle.Length} bytes, and the limit is {MaxPickleBytes}");
            }

            var content = new byte[pickle.Length];
            using Stream stream = pickle.Open();
            stream.ReadExactly(content);
            return content;
        }

        public Tensor ReadTensor(string name, PickledTensor tensor)
        {
            if (!Types.TryGetValue(tensor.StorageType, out ScalarType type))
            {
                throw new InvalidDataException($"'{name}' has the unsupported storage type {tensor.StorageType}");
            }

            long size = type.ElementSize();
            if (zip.GetEntry($"{root}data/{tensor.Key}") is not { } entry || entry.Length / MaxCompression > fileLength
                || tensor.MeasureExtent(entry.Length / size) is not { } extent
                || SafeTensorsHeader.Bytes(tensor.Shape, type) is not { } bytes)
            {
                throw new InvalidDataException($"the storage of '{name}' is missing, or too small for its shape and strides");
            }

            if (bytes == 0) return empty(tensor.Shape, type, device: CPU);
            expansionLeft -= Math.Max(0, bytes - (extent * size));
            if (expansionLeft < 0)
            {
                throw new InvalidDataException(
                    $"'{name}' expands {extent * size} stored bytes to {bytes}, and the limit for a file is 1 GiB more than it stores");
            }

            using DisposeScope scope = NewDisposeScope();
            using Stream values = entry.Open();
            Skip(values, tensor.Offset * size);
            Tensor value = TensorStream.Read(values, name, [extent], type).as_strided(tensor.Shape, tensor.Strides, 0).contiguous();
            if (!tensor.IsNegated) return value.MoveToOuterDisposeScope();
            return type == ScalarType.Bool
                ? throw new InvalidDataException($"'{name}' is a bool tensor with the neg bit set")
                : value.neg_().MoveToOuterDisposeScope();
        }

        private static void Skip(Stream stream, long bytes)
        {
            if (stream.CanSeek)
            {
                stream.Position = bytes;
                return;
            }

            var buffer = new byte[Math.Min(bytes, 1 << 16)];
            for (; bytes > 0; bytes -= buffer.Length) stream.ReadExactly(buffer, 0, (int)Math.Min(bytes, buffer.Length));
        }
    }
}
