using System.Buffers.Binary;
using System.Text;
using System.Text.Json.Nodes;
using Google.Protobuf;
using Skein.Edge.Runtime;

namespace Skein.Edge.Federation;

/// <summary>Gives a package's model of two classes the threshold and the class shares that the federation has found.</summary>
internal static class ModelThreshold
{
    /// <summary>The name of the initializer with which the model compares the positive class's probability.</summary>
    public const string Initializer = "/decision_threshold";

    private const int Graph = 7, Metadata = 14, Tensor = 5, TensorName = 8, RawData = 9, Key = 1, Value = 2;

    /// <summary>Returns the model with the settings in its graph and its description; or unchanged, if it has no threshold.</summary>
    /// <param name="model">A serialized model, which may be overwritten.</param>
    /// <param name="settings">The threshold or NaN, and the share of each class; or empty.</param>
    public static byte[] Apply(byte[] model, double[] settings)
    {
        if (settings is not [var threshold, >= 0 and <= 1, >= 0 and <= 1]) return model;
        ReadOnlySpan<byte> tensor = FindNamed(ProtoFields.Find(model, Graph), Tensor, TensorName, Initializer);
        if (!model.AsSpan().Overlaps(ProtoFields.Find(tensor, RawData), out int place)) return model;
        ReadOnlySpan<byte> entry = FindNamed(model, Metadata, Key, OnnxModel.DescriptionKey);
        if (entry.IsEmpty || JsonNode.Parse(ProtoFields.Find(entry, Value))?["preprocessing"]?["target"] is not { } target) return model;

        target["shares"] = new JsonArray(settings[1], settings[2]);
        if (threshold is >= 0 and <= 1)
        {
            target["threshold"] = (float)threshold;
            BinaryPrimitives.WriteSingleLittleEndian(model.AsSpan(place), (float)threshold);
        }

        byte[] key = Encode(Key, Encoding.UTF8.GetBytes(OnnxModel.DescriptionKey));
        byte[] value = Encode(Value, Encoding.UTF8.GetBytes(target.Root.ToJsonString()));
        _ = model.AsSpan().Overlaps(entry, out int start);
        int header = CodedOutputStream.ComputeTagSize(Metadata) + CodedOutputStream.ComputeLengthSize(entry.Length);
        return [.. model.AsSpan(0, start - header), .. Encode(Metadata, [.. key, .. value]), .. model.AsSpan(start + entry.Length)];
    }

    private static ReadOnlySpan<byte> FindNamed(ReadOnlySpan<byte> message, int number, int nameField, string name)
    {
        for (var field = new ProtoFields(message); field.MoveNext();)
        {
            if (field.Number == number && Encoding.UTF8.GetString(ProtoFields.Find(field.Bytes, nameField)) == name) return field.Bytes;
        }

        return [];
    }

    private static byte[] Encode(int number, byte[] content)
    {
        using var field = new MemoryStream();
        using var writer = new CodedOutputStream(field, leaveOpen: true);
        writer.WriteTag(number, WireFormat.WireType.LengthDelimited);
        writer.WriteBytes(UnsafeByteOperations.UnsafeWrap(content));
        writer.Flush();
        return field.ToArray();
    }
}
