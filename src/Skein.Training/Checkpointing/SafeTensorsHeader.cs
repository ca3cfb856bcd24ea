using System.Buffers;
using System.Text.Json;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>
/// One entry of a safetensors header. Its values are the bytes from <paramref name="Begin"/> up to <paramref name="End"/>, counted from the
/// header's end.
/// </summary>
internal sealed record SafeTensor(string Name, ScalarType Type, long[] Shape, long Begin, long End);

/// <summary>Reads and writes the header of a safetensors file: a JSON object with each tensor's dtype, shape and byte range.</summary>
/// <remarks>A header may have at most 100 MB, and a tensor 64 dimensions.</remarks>
internal static class SafeTensorsHeader
{
    /// <summary>The largest header, as in the format's reference implementation.</summary>
    internal const int MaxBytes = 100_000_000;

    private const string Metadata = "__metadata__";

    private static readonly Dictionary<ScalarType, string> Types = new()
    {
        [ScalarType.Float64] = "F64",
        [ScalarType.Float32] = "F32",
        [ScalarType.Float16] = "F16",
        [ScalarType.BFloat16] = "BF16",
        [ScalarType.Int64] = "I64",
        [ScalarType.Int32] = "I32",
        [ScalarType.Int16] = "I16",
        [ScalarType.Int8] = "I8",
        [ScalarType.Byte] = "U8",
        [ScalarType.Bool] = "BOOL",
    };

    /// <summary>Returns the safetensors name of a dtype.</summary>
    /// <exception cref="ArgumentException">The format does not support the dtype.</exception>
    internal static string NameOf(ScalarType type) =>
        Types.GetValueOrDefault(type) ?? throw new ArgumentException($"tensors of dtype {type} cannot be written as safetensors");

    /// <summary>Returns the dtype of a safetensors name; null if the name is unknown.</summary>
    internal static ScalarType? TypeOf(string? name)
    {
        foreach ((ScalarType type, string known) in Types)
        {
            if (known == name) return type;
        }

        return null;
    }

    /// <summary>Serializes a header, padded to a multiple of eight bytes.</summary>
    /// <exception cref="ArgumentException">Two tensors have the same name.</exception>
    internal static byte[] Write(IEnumerable<SafeTensor> tensors, bool withMetadata = false)
    {
        var buffer = new ArrayBufferWriter<byte>();
        var names = new HashSet<string>();
        using (var json = new Utf8JsonWriter(buffer))
        {
            json.WriteStartObject();
            if (withMetadata)
            {
                // Hugging Face's transformers refuses a file without it.
                json.WriteStartObject(Metadata);
                json.WriteString("format", "pt");
                json.WriteEndObject();
            }

            foreach (SafeTensor tensor in tensors)
            {
                if (tensor.Name == Metadata || !names.Add(tensor.Name))
                {
                    throw new ArgumentException($"the tensor name '{tensor.Name}' is used twice, or reserved by safetensors");
                }

                json.WriteStartObject(tensor.Name);
                json.WriteString("dtype", NameOf(tensor.Type));
                WriteNumbers(json, "shape", tensor.Shape);
                WriteNumbers(json, "data_offsets", [tensor.Begin, tensor.End]);
                json.WriteEndObject();
            }

            json.WriteEndObject();
        }

        // Values begin at a multiple of eight, so that a mapped file can be read in place.
        int padding = -buffer.WrittenCount & 7;
        buffer.GetSpan(padding)[..padding].Fill((byte)' ');
        buffer.Advance(padding);
        return buffer.WrittenSpan.ToArray();
    }

    /// <summary>Allocates the buffer for a header, once the length that the file declares is known to be plausible.</summary>
    /// <param name="length">The declared length.</param>
    /// <param name="available">The bytes of the file that follow the declaration.</param>
    /// <exception cref="InvalidDataException">The length exceeds the file or the format's limit.</exception>
    internal static byte[] Allocate(ulong length, long available) => length <= MaxBytes && (long)length <= available
        ? new byte[length]
        : throw new InvalidDataException($"it declares a header of {length} bytes, but {available} follow and the limit is {MaxBytes}");

    /// <summary>
    /// Parses a header. Returns the tensors in storage order; they must fill <paramref name="available"/> bytes without gaps.
    /// </summary>
    /// <exception cref="InvalidDataException">An entry is invalid, or the byte ranges do not match the file.</exception>
    /// <exception cref="JsonException">The header is not valid JSON.</exception>
    internal static IReadOnlyList<SafeTensor> Read(ReadOnlyMemory<byte> header, long available)
    {
        using JsonDocument document = JsonDocument.Parse(header, new JsonDocumentOptions { AllowDuplicateProperties = false });
        if (document.RootElement.ValueKind != JsonValueKind.Object) throw new InvalidDataException("the header is not a JSON object");
        SafeTensor[] tensors =
        [
            .. document.RootElement.EnumerateObject().Where(static entry => entry.Name != Metadata).Select(Parse)
                .OrderBy(static tensor => tensor.Begin).ThenBy(static tensor => tensor.End),
        ];
        long end = 0;
        foreach (SafeTensor tensor in tensors)
        {
            if (tensor.Begin != end) throw new InvalidDataException($"{tensor.Name} begins at byte {tensor.Begin} instead of {end}");
            end = tensor.End;
        }

        return end == available ? tensors : throw new InvalidDataException($"the tensors take {end} bytes, but {available} follow");
    }

    private static SafeTensor Parse(JsonProperty entry)
    {
        string? type = GetMember(entry, "dtype", JsonValueKind.String).GetString();
        ScalarType elements = TypeOf(type)
            ?? throw new InvalidDataException($"{entry.Name} has elements of type {type}; only {string.Join(", ", Types.Values)} are read");
        long[] shape = ReadNumbers(entry, "shape");
        if (ReadNumbers(entry, "data_offsets") is not [var begin, var end] || end < begin)
        {
            throw new InvalidDataException($"the data_offsets of {entry.Name} are not a [begin, end] pair");
        }

        return end - begin == Bytes(shape, elements)
            ? new SafeTensor(entry.Name, elements, shape, begin, end)
            : throw new InvalidDataException($"{entry.Name} of shape [{string.Join(", ", shape)}] does not take {end - begin} bytes");
    }

    /// <summary>The bytes of one element. TorchSharp's <c>ElementSize</c> would load LibTorch, which reading a header must not.</summary>
    internal static int SizeOf(ScalarType type) => type switch
    {
        ScalarType.Float64 or ScalarType.Int64 => 8,
        ScalarType.Float32 or ScalarType.Int32 => 4,
        ScalarType.Float16 or ScalarType.BFloat16 or ScalarType.Int16 => 2,
        ScalarType.Int8 or ScalarType.Byte or ScalarType.Bool => 1,
        _ => ElementSizeOf(type),
    };

    private static int ElementSizeOf(ScalarType type) => (int)type.ElementSize();

    /// <summary>Returns a tensor's size in bytes; null if that overflows a <c>long</c>.</summary>
    internal static long? Bytes(IReadOnlyList<long> shape, ScalarType type)
    {
        Int128 bytes = SizeOf(type);
        // LibTorch multiplies the lengths of an empty tensor too.
        foreach (long length in shape.Where(static length => length > 0))
        {
            bytes *= length;
            if (bytes > long.MaxValue) return null;
        }

        return shape.Contains(0) ? 0 : (long)bytes;
    }

    private static long[] ReadNumbers(JsonProperty entry, string name)
    {
        JsonElement array = GetMember(entry, name, JsonValueKind.Array);
        if (array.GetArrayLength() > TensorStream.MaxDimensions)
        {
            throw new InvalidDataException($"{name} of {entry.Name} has more than {TensorStream.MaxDimensions} entries");
        }

        return
        [
            .. array.EnumerateArray().Select(value =>
                value.ValueKind == JsonValueKind.Number && value.TryGetInt64(out long number) && number >= 0
                    ? number
                    : throw new InvalidDataException($"{name} of {entry.Name} has {value.GetRawText()}, not a non-negative integer")),
        ];
    }

    private static JsonElement GetMember(JsonProperty entry, string name, JsonValueKind kind) =>
        entry.Value.ValueKind == JsonValueKind.Object && entry.Value.TryGetProperty(name, out JsonElement member)
        && member.ValueKind == kind
            ? member
            : throw new InvalidDataException($"{entry.Name} has no {name}");

    private static void WriteNumbers(Utf8JsonWriter json, string name, ReadOnlySpan<long> numbers)
    {
        json.WriteStartArray(name);
        foreach (long number in numbers) json.WriteNumberValue(number);
        json.WriteEndArray();
    }
}
