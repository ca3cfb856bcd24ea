using System.Text;

namespace Skein.Workloads.Trained.Gguf;

/// <summary>The start of a GGUF file of version 3: typed metadata, then the name, shape, type and offset of each tensor.</summary>
internal sealed class GgufHeader
{
    private const int Version = 3, Alignment = 32;

    private readonly List<(string Key, FieldType Type, Action<BinaryWriter> WriteValue)> fields = [];
    private readonly List<GgufTensor> tensors = [];

    private enum FieldType
    {
        UInt32 = 4,
        Int32 = 5,
        Float32 = 6,
        Boolean = 7,
        String = 8,
        Array = 9,
    }

    /// <summary>Writes the zeros that follow the header and each tensor.</summary>
    public static void Pad(Stream file) => file.Write(new byte[Align(file.Position) - file.Position]);

    public void Add(string key, int count) => fields.Add((key, FieldType.UInt32, writer => writer.Write(count)));

    public void Add(string key, double number) => fields.Add((key, FieldType.Float32, writer => writer.Write((float)number)));

    public void Add(string key, bool flag) => fields.Add((key, FieldType.Boolean, writer => writer.Write(flag)));

    public void Add(string key, string text) => fields.Add((key, FieldType.String, writer => WriteText(writer, text)));

    public void Add(string key, string[] texts) => AddArray(key, FieldType.String, texts, WriteText);

    public void Add(string key, int[] numbers) => AddArray(key, FieldType.Int32, numbers, static (writer, item) => writer.Write(item));

    public void Add(string key, float[] numbers) => AddArray(key, FieldType.Float32, numbers, static (writer, item) => writer.Write(item));

    /// <summary>Declares a tensor. The values follow the header in the order of these calls.</summary>
    public void Add(GgufTensor tensor) => tensors.Add(tensor);

    public void Write(Stream file)
    {
        using var writer = new BinaryWriter(file, Encoding.UTF8, leaveOpen: true);
        writer.Write("GGUF"u8);
        writer.Write(Version);
        writer.Write((long)tensors.Count);
        writer.Write((long)fields.Count);
        foreach ((string key, FieldType type, Action<BinaryWriter> writeValue) in fields)
        {
            WriteText(writer, key);
            writer.Write((int)type);
            writeValue(writer);
        }

        long offset = 0;
        foreach (GgufTensor tensor in tensors)
        {
            WriteText(writer, tensor.Name);
            writer.Write(tensor.Shape.Length);
            // The contiguous dimension comes first.
            foreach (long size in Enumerable.Reverse(tensor.Shape)) writer.Write(size);
            writer.Write(tensor.Encoding.TensorType);
            writer.Write(offset);
            offset = Align(offset + tensor.Bytes);
        }

        Pad(file);
    }

    private static long Align(long offset) => (offset + Alignment - 1) / Alignment * Alignment;

    private static void WriteText(BinaryWriter writer, string text)
    {
        byte[] bytes = Encoding.UTF8.GetBytes(text);
        writer.Write((long)bytes.Length);
        writer.Write(bytes);
    }

    private void AddArray<T>(string key, FieldType type, T[] items, Action<BinaryWriter, T> writeItem)
    {
        fields.Add((key, FieldType.Array, WriteItems));

        void WriteItems(BinaryWriter writer)
        {
            writer.Write((int)type);
            writer.Write(items.LongLength);
            foreach (T item in items) writeItem(writer, item);
        }
    }
}

/// <summary>The declaration of a tensor.</summary>
/// <param name="Name">Its name in llama.cpp.</param>
/// <param name="Shape">Its shape in PyTorch's order.</param>
/// <param name="Encoding">The form of its values.</param>
internal sealed record GgufTensor(string Name, long[] Shape, GgufEncoding Encoding)
{
    public long Bytes => Encoding.CountBytes(Shape.Aggregate(static (a, b) => a * b));
}
