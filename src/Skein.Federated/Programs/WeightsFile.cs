using System.Text;
using Skein.Core.Files;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Training.State;
using TorchSharp;

namespace Skein.Federated.Programs;

/// <summary>The tensors of a file that <see cref="DistributedLoop.Save"/> wrote, in either format and without a model class.</summary>
internal sealed class WeightsFile : IDisposable
{
    private const string SafeTensorsExtension = ".safetensors";

    private readonly List<(string Name, Tensor Value)> tensors = [];

    private WeightsFile(bool isSafeTensors) => Extension = isSafeTensors ? SafeTensorsExtension : ".bin";

    /// <summary>The usual extension of the file's format.</summary>
    public string Extension { get; }

    /// <summary>The tensors on the CPU, in the file's order.</summary>
    public IReadOnlyList<(string Name, Tensor Value)> Tensors => tensors;

    /// <exception cref="InvalidDataException">The file is damaged, or has another format.</exception>
    public static WeightsFile Read(string path)
    {
        bool isSafeTensors = path.EndsWith(SafeTensorsExtension, StringComparison.OrdinalIgnoreCase);
        using DisposeScope scope = NewDisposeScope();
        List<(string Name, Tensor Value)> read = isSafeTensors ? [.. SafeTensors.Read(path)] : ReadTorchSharp(path);
        if (!read.Exists(static entry => entry.Value.is_floating_point())) throw new InvalidDataException($"{path} holds no weights");
        var file = new WeightsFile(isSafeTensors);
        file.tensors.AddRange(read.Select(static entry => (entry.Name, entry.Value.DetachFromDisposeScope())));
        return file;
    }

    /// <summary>Writes the tensors' current values atomically, in the format that they were read from.</summary>
    public void Write(string path)
    {
        if (Extension == SafeTensorsExtension) SafeTensors.Write(path, tensors);
        else DurableFile.Write(path, file => WriteTorchSharp(file, tensors));
    }

    public void Dispose() => tensors.ForEach(static entry => entry.Value.Dispose());

    /// <summary>Writes tensors in the format of <c>Module.save</c>: their count, then each one's name, dtype, shape and values.</summary>
    public static void WriteTorchSharp(Stream file, IReadOnlyList<(string Name, Tensor Value)> tensors)
    {
        using var writer = new BinaryWriter(file, Encoding.UTF8, leaveOpen: true);
        writer.Write7BitEncodedInt(tensors.Count);
        foreach ((string name, Tensor value) in tensors)
        {
            writer.Write(name);
            value.Save(writer);
        }
    }

    /// <summary>Reads that format. The caller owns the tensors.</summary>
    /// <exception cref="InvalidDataException">The file is damaged, or has another format.</exception>
    public static List<(string Name, Tensor Value)> ReadTorchSharp(string path)
    {
        using var reader = new BinaryReader(File.OpenRead(path));
        try
        {
            OrderedDictionary<string, Tensor> read = [];
            for (int count = reader.Read7BitEncodedInt(); count > 0; count--)
            {
                string name = reader.ReadString();
                if (!read.TryAdd(name, ReadTensor(reader, name))) throw new FormatException("a name is repeated");
            }

            if (reader.BaseStream.Position < reader.BaseStream.Length) throw new FormatException("data follows the last tensor");
            return [.. read.Select(static entry => (entry.Key, entry.Value))];
        }
        catch (Exception error) when (error is FormatException or IOException or NotImplementedException)
        {
            throw new InvalidDataException(
                $"{path} is damaged, or is not a file that loop.Save or model.save wrote ({error.Message.TrimEnd('.')}). The name of a "
                + $"safetensors file must end in {SafeTensorsExtension}", error);
        }
    }

    private static Tensor ReadTensor(BinaryReader reader, string name)
    {
        int type = reader.Read7BitEncodedInt();
        int dimensions = reader.Read7BitEncodedInt();
        bool isKnownType = type is >= 0 and <= sbyte.MaxValue && Enum.IsDefined((ScalarType)type);
        if (!isKnownType || dimensions is < 0 or > TensorStream.MaxDimensions) throw new FormatException("a tensor's header is invalid");
        var shape = new long[dimensions];
        double bytes = ((ScalarType)type).ElementSize();
        for (int i = 0; i < dimensions; i++)
        {
            shape[i] = reader.Read7BitEncodedInt64();
            bytes *= shape[i];
        }

        Stream file = reader.BaseStream;
        if (shape.Any(static size => size < 0) || bytes > file.Length - file.Position) throw new FormatException("it ends inside a tensor");
        return TensorStream.Read(file, name, shape, (ScalarType)type);
    }
}
