using System.Globalization;
using System.Runtime.InteropServices;
using System.Text;

namespace Skein.Edge.Runtime;

/// <summary>
/// Refuses a model that ONNX Runtime would load with a wrong result or an obscure error: one that is truncated, reads files outside its
/// folder, or has NaN weights. Field numbers are those of <c>onnx.proto</c>.
/// </summary>
internal sealed class OnnxFileCheck(string name, string? folder)
{
    private const int DeepestNesting = 64, PieceBytes = 1 << 20;
    private const ulong Float32 = 1, Float16 = 10, Float64 = 11;

    private enum Message { None, Model, Function, Graph, Node, Attribute, SparseTensor, Constant, Weight }

    public bool HasExternalData { get; private set; }

    /// <summary>Whether the model has an RNN, LSTM or GRU, whose kernels abort the process on an empty input.</summary>
    public bool IsRecurrent { get; private set; }

    /// <summary>Checks a serialized model.</summary>
    /// <param name="content">The model.</param>
    /// <param name="name">Its name in messages.</param>
    /// <param name="folder">The full path of the folder that may hold its external data; null if it may have none.</param>
    /// <returns>What the check found.</returns>
    /// <exception cref="InvalidDataException">The model is refused.</exception>
    public static OnnxFileCheck Run(ReadOnlySpan<byte> content, string name, string? folder)
    {
        var check = new OnnxFileCheck(name, folder);
        try
        {
            (bool hasVersion, bool hasGraph, bool hasOperatorSet) = (false, false, false);
            for (var field = new ProtoFields(content); field.MoveNext();)
            {
                hasVersion |= field is { Number: 1, Integer: > 0 };
                hasGraph |= field is { Number: 7, Bytes.IsEmpty: false };
                hasOperatorSet |= field is { Number: 8, Bytes.IsEmpty: false };
            }

            if (!hasVersion || !hasGraph || !hasOperatorSet) throw new FormatException();
            check.Walk(Message.Model, content, depth: 0);
            return check;
        }
        catch (FormatException)
        {
            throw new InvalidDataException($"{name} ({content.Length} bytes) is truncated or not an ONNX model: export or copy it again");
        }
    }

    private static Message ChildOf(Message parent, int field) => (parent, field) switch
    {
        (Message.Model, 7) or (Message.Attribute, 6 or 11) => Message.Graph,
        (Message.Model, 25) => Message.Function,
        (Message.Graph, 1) or (Message.Function, 7) => Message.Node,
        (Message.Node, 5) or (Message.Function, 11) => Message.Attribute,
        (Message.Graph, 15) or (Message.Attribute, 22 or 23) => Message.SparseTensor,
        (Message.Graph, 5) => Message.Weight,
        (Message.Attribute, 5 or 10) or (Message.SparseTensor, 1 or 2) => Message.Constant,
        _ => Message.None,
    };

    private void Walk(Message kind, ReadOnlySpan<byte> message, int depth)
    {
        if (depth > DeepestNesting) throw new InvalidDataException($"{name} nests its graphs more than {DeepestNesting / 3} deep");
        for (var field = new ProtoFields(message); field.MoveNext();)
        {
            IsRecurrent |= (kind, field.Number) is (Message.Node, 4)
                && (field.Bytes.EndsWith("LSTM"u8) || field.Bytes.SequenceEqual("GRU"u8) || field.Bytes.SequenceEqual("RNN"u8));
            Message child = ChildOf(kind, field.Number);
            if (child is Message.Weight or Message.Constant) CheckTensor(field.Bytes, child == Message.Weight);
            else if (child != Message.None) Walk(child, field.Bytes, depth + 1);
        }
    }

    private void CheckTensor(ReadOnlySpan<byte> message, bool isWeight)
    {
        (string tensor, ulong type, bool isScalar, bool hasNaN) = ("", 0, true, false);
        Dictionary<string, string>? external = null;
        for (var field = new ProtoFields(message); field.MoveNext();)
        {
            if (field.Number == 1) isScalar = false;
            else if (field.Number == 2) type = field.Integer;
            else if (field.Number == 8) tensor = Encoding.UTF8.GetString(field.Bytes);
            else if (field.Number == 13) ReadEntry(field.Bytes, external ??= []);
        }

        // A scalar NaN is a legitimate constant, such as the marker of a missing value.
        if (!isWeight || isScalar) type = 0;
        for (var field = new ProtoFields(message); field.MoveNext();)
        {
            if (field.Number is 4 or 9 or 10) hasNaN |= HasNaN(field.Bytes, type);
            if (field.Number != 5 || type != Float16) continue;
            for (ReadOnlySpan<byte> packed = field.Bytes; !packed.IsEmpty;)
            {
                hasNaN |= Half.IsNaN(BitConverter.UInt16BitsToHalf((ushort)ProtoFields.ReadVarint(ref packed)));
            }
        }

        if (external is not null) hasNaN |= ExternalDataHasNaN(tensor, external, type);
        if (hasNaN)
        {
            throw new InvalidDataException(
                $"the weights '{tensor}' of {name} contain NaN: the training diverged or the file is damaged, so train or export it again");
        }
    }

    private bool ExternalDataHasNaN(string tensor, Dictionary<string, string> entries, ulong type)
    {
        HasExternalData = true;
        string location = entries.GetValueOrDefault("location", "");
        string stored = $"{name} keeps the tensor '{tensor}' in '{location}'";
        if (folder is null) throw new InvalidDataException($"{stored}: open a model with external data by its path");
        if (!IsInsideFolder(location))
        {
            throw new InvalidDataException($"{stored}, which is a link or outside the model's folder: save the data beside the model");
        }

        var data = new FileInfo(Path.Combine(folder, location));
        if (!data.Exists) throw new InvalidDataException($"{stored}, which does not exist: copy it together with the model");
        long offset = NumberOf("offset") ?? 0, length = NumberOf("length") ?? data.Length - offset;
        if (offset > data.Length || length > data.Length - offset)
        {
            throw new InvalidDataException($"{stored}, which is truncated at {data.Length} bytes: copy it again");
        }

        if (length == 0 || type is not (Float16 or Float32 or Float64)) return false;
        using FileStream file = data.OpenRead();
        file.Position = offset;
        var piece = new byte[Math.Min(length, PieceBytes)];
        for (; length > 0; length -= piece.Length)
        {
            Span<byte> values = piece.AsSpan(0, (int)Math.Min(length, piece.Length));
            file.ReadExactly(values);
            if (HasNaN(values, type)) return true;
        }

        return false;

        long? NumberOf(string key) => !entries.TryGetValue(key, out string? text) ? null
            : long.TryParse(text, NumberStyles.None, CultureInfo.InvariantCulture, out long number) ? number : throw new FormatException();
    }

    private bool IsInsideFolder(string location)
    {
        if (location.Length == 0 || location.Contains('\0') || Path.IsPathRooted(location)) return false;
        string path = folder!;
        foreach (string part in location.Split('/', '\\'))
        {
            path = Path.Combine(path, part);
            if (part == ".." || (part is not ("" or ".") && new FileInfo(path).LinkTarget is not null)) return false;
        }

        return true;
    }

    private static void ReadEntry(ReadOnlySpan<byte> message, Dictionary<string, string> entries)
    {
        (string key, string value) = ("", "");
        for (var field = new ProtoFields(message); field.MoveNext();)
        {
            if (field.Number == 1) key = Encoding.UTF8.GetString(field.Bytes);
            else if (field.Number == 2) value = Encoding.UTF8.GetString(field.Bytes);
        }

        if (!entries.TryAdd(key, value)) throw new FormatException();
    }

    // Contains compares with Equals, for which all NaNs are equal.
    private static bool HasNaN(ReadOnlySpan<byte> values, ulong type) => type switch
    {
        Float16 => MemoryMarshal.Cast<byte, Half>(values).Contains(Half.NaN),
        Float32 => MemoryMarshal.Cast<byte, float>(values).Contains(float.NaN),
        Float64 => MemoryMarshal.Cast<byte, double>(values).Contains(double.NaN),
        _ => false,
    };
}
