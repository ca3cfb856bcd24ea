using System.Runtime.InteropServices;
using Microsoft.ML.OnnxRuntime;
using Microsoft.ML.OnnxRuntime.Tensors;

namespace Skein.Edge;

/// <summary>An input or output of an <see cref="OnnxModel"/>: a flat array in row-major order, and its shape.</summary>
public sealed class OnnxTensor
{
    private static readonly Element[] ElementTypes =
    [
        Element.Of<float>(TensorElementType.Float), Element.Of<double>(TensorElementType.Double),
        Element.Of<Half>(TensorElementType.Float16), Element.Of<long>(TensorElementType.Int64), Element.Of<int>(TensorElementType.Int32),
        Element.Of<short>(TensorElementType.Int16), Element.Of<sbyte>(TensorElementType.Int8), Element.Of<byte>(TensorElementType.UInt8),
        Element.Of<bool>(TensorElementType.Bool), Element.Of<string>(TensorElementType.String),
    ];

    private readonly long[] shape;

    /// <summary>Wraps an array without copying it.</summary>
    /// <param name="values">A one-dimensional array of float, double, Half, long, int, short, sbyte, byte, bool or string.</param>
    /// <param name="shape">The sizes, whose product is the array's length. None for a scalar.</param>
    /// <exception cref="ArgumentException">The element type is not supported, or the shape does not match the length.</exception>
    public OnnxTensor(Array values, params ReadOnlySpan<long> shape)
    {
        ArgumentNullException.ThrowIfNull(values);
        (Values, this.shape) = (values, shape.ToArray());
        if (values.Rank != 1 || !Array.Exists(ElementTypes, type => type.Managed == ElementType))
        {
            throw new ArgumentException($"a tensor cannot wrap {values.GetType().Name}: pass a flat array such as float[]", nameof(values));
        }

        if (Array.Exists(this.shape, static size => size < 0) || this.shape.Aggregate(1.0, static (a, b) => a * b) != values.Length)
        {
            throw new ArgumentException($"the shape [{string.Join(", ", this.shape)}] does not hold {values.Length} values", nameof(shape));
        }
    }

    /// <summary>The elements in row-major order.</summary>
    public Array Values { get; }

    /// <summary>The size of each dimension.</summary>
    public IReadOnlyList<long> Shape => shape;

    /// <summary>The type of the elements.</summary>
    public Type ElementType => Values.GetType().GetElementType()!;

    /// <summary>Returns <see cref="Values"/> as a typed array, without copying.</summary>
    /// <exception cref="InvalidCastException">The elements have another type.</exception>
    public T[] As<T>() => ElementType == typeof(T)
        ? (T[])Values
        : throw new InvalidCastException($"the tensor holds {ElementType.Name}, not {typeof(T).Name}");

    internal static Type? ManagedTypeOf(TensorElementType type) => Array.Find(ElementTypes, one => one.Onnx == type).Managed;

    internal static Array CreateArray(Type type, long length) => Array.Find(ElementTypes, one => one.Managed == type).CreateArray(length);

    internal static OnnxTensor CopyOf(OrtValue value)
    {
        OrtTensorTypeAndShapeInfo info = value.GetTensorTypeAndShape();
        if (info.IsString) return new OnnxTensor(value.GetStringTensorAsArray(), info.Shape);
        Array values = CreateArray(ManagedTypeOf(info.ElementDataType)!, info.ElementCount);
        if (values.Length > 0) value.GetTensorMutableRawData().CopyTo(BytesOf(values));
        return new OnnxTensor(values, info.Shape);
    }

    internal OrtValue ToNative()
    {
        if (Values is string?[] strings)
        {
            var text = OrtValue.CreateTensorWithEmptyStrings(OrtAllocator.DefaultInstance, shape);
            for (int index = 0; index < strings.Length; index++) text.StringTensorSetElementAt(strings[index].AsSpan(), index);
            return text;
        }

        TensorElementType type = Array.Find(ElementTypes, one => one.Managed == ElementType).Onnx;
        var value = OrtValue.CreateAllocatedTensorValue(OrtAllocator.DefaultInstance, type, shape);
        if (Values.Length > 0) BytesOf(Values).CopyTo(value.GetTensorMutableRawData());
        return value;
    }

    private static Span<byte> BytesOf(Array values) => values is Half[] halves
        ? MemoryMarshal.AsBytes(halves.AsSpan())
        : MemoryMarshal.CreateSpan(ref MemoryMarshal.GetArrayDataReference(values), Buffer.ByteLength(values));

    // Native AOT cannot create an array from a Type alone.
    private readonly record struct Element(Type Managed, TensorElementType Onnx, Func<long, Array> CreateArray)
    {
        public static Element Of<T>(TensorElementType onnx) => new(typeof(T), onnx, static length => new T[length]);
    }
}
