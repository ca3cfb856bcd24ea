using System.Buffers.Binary;
using System.Text;
using System.Text.Json.Nodes;
using Google.Protobuf;
using Skein.Edge.Runtime;

namespace Skein.Edge.Federation;

/// <summary>Gives a package's model of two classes the threshold, class shares and calibration that the federation has found.</summary>
internal static class ModelThreshold
{
    /// <summary>The name of the initializer with which the model compares the positive class's probability.</summary>
    public const string Initializer = "/decision_threshold";

    /// <summary>The names of the initializers that calibrate the logits.</summary>
    public const string Scale = "/calibration_scale", Intercept = "/calibration_intercept";

    private const int Graph = 7, Metadata = 14, Tensor = 5, TensorName = 8, RawData = 9, Key = 1, Value = 2;

    /// <summary>Returns the model with the settings in its graph and its description; or unchanged, if it has no threshold.</summary>
    /// <param name="model">A serialized model, which may be overwritten.</param>
    /// <param name="settings">The threshold or NaN, the share of each class, and any calibration; or empty.</param>
    public static byte[] Apply(byte[] model, double[] settings)
    {
        bool hasTwoClasses = settings is [_, >= 0 and <= 1, >= 0 and <= 1, ..];
        if (!hasTwoClasses || FindValue(model, Initializer).IsEmpty) return model;
        double threshold = settings[0];
        ReadOnlySpan<byte> entry = FindNamed(model, Metadata, Key, OnnxModel.DescriptionKey);
        if (entry.IsEmpty || JsonNode.Parse(ProtoFields.Find(entry, Value))?["preprocessing"]?["target"] is not { } target) return model;

        target["shares"] = new JsonArray(settings[1], settings[2]);
        if (Calibrates(settings) && !FindValue(model, Scale).IsEmpty && !FindValue(model, Intercept).IsEmpty)
        {
            target["calibration"] = new JsonObject { ["scale"] = (float)settings[3], ["intercept"] = (float)settings[4] };
            BinaryPrimitives.WriteSingleLittleEndian(FindValue(model, Scale), (float)settings[3]);
            BinaryPrimitives.WriteSingleLittleEndian(FindValue(model, Intercept), (float)settings[4]);
            threshold = settings[5];
        }

        if (threshold is >= 0 and <= 1)
        {
            target["threshold"] = (float)threshold;
            BinaryPrimitives.WriteSingleLittleEndian(FindValue(model, Initializer), (float)threshold);
        }

        byte[] key = Encode(Key, Encoding.UTF8.GetBytes(OnnxModel.DescriptionKey));
        byte[] value = Encode(Value, Encoding.UTF8.GetBytes(target.Root.ToJsonString()));
        _ = model.AsSpan().Overlaps(entry, out int start);
        int header = CodedOutputStream.ComputeTagSize(Metadata) + CodedOutputStream.ComputeLengthSize(entry.Length);
        return [.. model.AsSpan(0, start - header), .. Encode(Metadata, [.. key, .. value]), .. model.AsSpan(start + entry.Length)];
    }

    /// <summary>Returns whether the settings include a calibration.</summary>
    public static bool Calibrates(double[] settings) =>
        settings is [_, _, _, > 0 and <= float.MaxValue, >= float.MinValue and <= float.MaxValue, _];

    private static Span<byte> FindValue(byte[] model, string initializer)
    {
        ReadOnlySpan<byte> tensor = FindNamed(ProtoFields.Find(model, Graph), Tensor, TensorName, initializer);
        return model.AsSpan().Overlaps(ProtoFields.Find(tensor, RawData), out int place) ? model.AsSpan(place) : [];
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
