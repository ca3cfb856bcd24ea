global using DataType = Onnx.TensorProto.Types.DataType;
using System.Runtime.InteropServices;
using Google.Protobuf;
using Skein.Workloads.Tasks;

namespace Skein.Export.Graphs;

/// <summary>Converts between TorchSharp's tensors and types and those of ONNX.</summary>
internal static class OnnxFormat
{
    /// <summary>Returns the ONNX type that holds the given type. A complex tensor becomes a real one with a last axis of 2.</summary>
    public static DataType TypeOf(ScalarType type) => type switch
    {
        ScalarType.Float32 or ScalarType.ComplexFloat32 => DataType.Float,
        ScalarType.Float64 or ScalarType.ComplexFloat64 => DataType.Double,
        ScalarType.Float16 => DataType.Float16,
        ScalarType.BFloat16 => DataType.Bfloat16,
        ScalarType.Int64 => DataType.Int64,
        ScalarType.Int32 => DataType.Int32,
        ScalarType.Int16 => DataType.Int16,
        ScalarType.Int8 => DataType.Int8,
        ScalarType.Byte => DataType.Uint8,
        ScalarType.Bool => DataType.Bool,
        _ => throw new ExportException(ExportFailure.Unsupported, $"tensors of type {type} cannot be exported"),
    };

    public static bool IsFloat(this DataType type) => type is DataType.Float or DataType.Double or DataType.Float16 or DataType.Bfloat16;

    public static TensorProto ToProto(Tensor tensor)
    {
        using var scope = NewDisposeScope();
        Tensor dense = (tensor.is_complex() ? tensor.detach().resolve_conj().view_as_real() : tensor.detach()).contiguous();
        RequireFits(dense.numel() * dense.element_size());
        ByteString bytes = dense.numel() == 0 ? ByteString.Empty : ByteString.CopyFrom(dense.bytes);
        return new TensorProto { DataType = (int)TypeOf(dense.dtype), Dims = { dense.shape }, RawData = bytes };
    }

    public static TensorProto ToProto<T>(DataType type, ReadOnlySpan<T> values, params long[] shape) where T : struct =>
        new() { DataType = (int)type, Dims = { shape }, RawData = ByteString.CopyFrom(MemoryMarshal.AsBytes(values)) };

    /// <summary>Copies a tensor for <see cref="OnnxModel.Run"/>.</summary>
    public static OnnxTensor ToRuntime(Tensor tensor)
    {
        using var scope = NewDisposeScope();
        Tensor dense = tensor.contiguous();
        Array values = dense.dtype switch
        {
            ScalarType.Float32 => Copy<float>(),
            ScalarType.Float64 => Copy<double>(),
            ScalarType.Int64 => Copy<long>(),
            ScalarType.Int32 => Copy<int>(),
            ScalarType.Int16 => Copy<short>(),
            ScalarType.Int8 => Copy<sbyte>(),
            ScalarType.Byte => Copy<byte>(),
            ScalarType.Bool => Copy<bool>(),
            _ => throw new ExportException(
                ExportFailure.Unsupported, $"an input or output of type {dense.dtype} cannot be exported: convert it to float32"),
        };
        return new OnnxTensor(values, dense.shape);

        T[] Copy<T>() where T : struct => dense.numel() == 0 ? [] : MemoryMarshal.Cast<byte, T>(dense.bytes).ToArray();
    }

    /// <summary>Describes an input or output. Each size is a <see cref="long"/>, or a <see cref="string"/> that names it.</summary>
    public static ValueInfoProto Describe(string name, DataType type, IEnumerable<object> shape)
    {
        var sizes = new TensorShapeProto();
        foreach (object size in shape) sizes.Dim.Add(size is long number ? new() { DimValue = number } : Named((string)size));
        return new ValueInfoProto { Name = name, Type = new() { TensorType = new() { ElemType = (int)type, Shape = sizes } } };

        static TensorShapeProto.Types.Dimension Named(string name) => new() { DimParam = name };
    }

    /// <exception cref="ExportException">The model exceeds the 2 GiB that Protocol Buffers can represent.</exception>
    public static byte[] Serialize(ModelProto model)
    {
        // The size of the whole message would overflow. Trees and vocabularies are attributes.
        long tensors = model.Graph.Initializer.Sum(static tensor => (long)tensor.CalculateSize());
        long attributes = model.Graph.Node.SelectMany(static node => node.Attribute).Sum(static one => (long)one.CalculateSize());
        long metadata = model.MetadataProps.Sum(static entry => (long)entry.CalculateSize());
        RequireFits(tensors + attributes + metadata, "train a smaller model, or export its parts separately");
        return model.ToByteArray();
    }

    /// <inheritdoc cref="Serialize" path="/exception"/>
    public static void RequireFits(long bytes, string remedy = "export its parts separately")
    {
        if (bytes <= ModelSizes.Current.LargestOnnx) return;
        throw new ExportException(
            ExportFailure.Unsupported, $"the model has {bytes:N0} bytes of weights, but one ONNX file holds at most 2 GiB: {remedy}");
    }
}
