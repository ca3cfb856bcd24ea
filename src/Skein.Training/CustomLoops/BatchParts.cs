using System.Collections;
using System.Globalization;
using System.Reflection;
using System.Runtime.CompilerServices;
using System.Text;
using Skein.Training.Callbacks;
using Skein.Training.Data;
using Skein.Training.Loop;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Counts, slices and checksums a batch of any common type, like PyTorch's <c>pytree</c> utilities. A batch's <em>columns</em> are its
/// tensors and its lists of samples, each with one entry per sample. Tuples, dictionaries, lists of tensors and objects with tensors as
/// fields contain columns. Numbers and strings pass through unchanged.
/// </summary>
internal static class BatchParts
{
    private const int MaxInspectedSamples = 8;

    /// <summary>Returns the number of samples.</summary>
    /// <exception cref="ArgumentException">The batch cannot be sliced, or its columns differ in length.</exception>
    public static int Count(object? batch, int dimension)
    {
        long[] lengths = [.. ListColumns(batch).Select(CountEntries)];
        bool isValid = lengths.Length > 0 && lengths[0] > 0 && Array.TrueForAll(lengths, length => length == lengths[0]);
        if (isValid) return checked((int)lengths[0]);
        if (batch is IConvertible)
        {
            throw StopExit.Refuse(new ArgumentException(
                "a batch's number or offset cannot be split among the ranks: pass the samples' indices instead, as in "
                + "loop.Batches(Enumerable.Range(0, count).Chunk(64)), and load only those samples"));
        }

        IEnumerable<string> shapes = ListColumns(batch).Select(Describe).Distinct().DefaultIfEmpty("nothing");
        string ofPairs = batch is ITuple
            ? ". If it pairs the batches of two loaders, give both the same batch size, and drop_last: true"
            : "";
        throw StopExit.Refuse(new ArgumentException(
            $"the batch holds {string.Join(", ", shapes)}, but each of its parts "
            + $"needs one entry per sample in dimension {dimension}: name the right one, as in loop.Batches(source, dimension: 1), and "
            + "flatten targets only inside the loop. Stack the samples' tensors, or split the samples before you collate them, as in "
            + $"loop.Batches(samples.Chunk(64)).Select(Collate){ofPairs}"));

        long CountEntries(object column) => column switch
        {
            Tensor tensor => dimension < tensor.dim() ? tensor.size(dimension) : 0,
            _ => ((IList)column).Count,
        };

        static string Describe(object column) =>
            column is Tensor tensor ? $"a tensor [{string.Join(", ", tensor.shape)}]" : $"a list of {((IList)column).Count}";
    }

    /// <summary>Returns the first tensor's shape if the batch could be split along dimension 1 just as well; otherwise null.</summary>
    public static long[]? FindAmbiguousShape(object? batch)
    {
        long[][] shapes = [.. ListColumns(batch).Select(static column => (column as Tensor)?.shape ?? [])];
        bool isAmbiguous = shapes.Length > 0 && Array.TrueForAll(shapes, shape => shape is [_, > 1, ..] && shape[1] == shapes[0][1]);
        return isAmbiguous ? shapes[0] : null;
    }

    /// <summary>Returns whether any of a batch's tensors has been disposed.</summary>
    public static bool IsDisposed(object? batch) => ListLeaves(batch).Any(static leaf => leaf is Tensor { IsInvalid: true });

    /// <summary>Returns a batch of the same type with a range of the samples. A tensor is a view, if that is contiguous.</summary>
    public static object? Slice(object? batch, int dimension, int start, int count) =>
        MapColumns(batch, tensor => Narrow(tensor, dimension, start, count), samples => samples.Skip(start).Take(count));

    /// <summary>Returns a batch of the same type with the samples in the opposite order.</summary>
    public static object? Reverse(object? batch, int dimension) => MapColumns(batch, tensor => tensor.flip(dimension), Enumerable.Reverse);

    /// <summary>Returns a batch of the same type on a GPU, without making the host wait.</summary>
    public static object? Upload(object? batch, Device gpu) =>
        MapColumns(batch, tensor => PinnedMemory.Upload(tensor, gpu), static samples => samples);

    /// <summary>Returns whether all tensors of a batch or sample are on the CPU.</summary>
    public static bool IsOnHost(object? batch) =>
        ListLeaves(batch).OfType<Tensor>().All(static tensor => tensor.device_type == TorchSharp.DeviceType.CPU);

    /// <summary>Returns a checksum of some elements of the tensors and numbers in a batch or sample. It ignores other types.</summary>
    public static uint ComputeChecksum(object? batch)
    {
        object?[] leaves = [.. ListLeaves(batch)];
        ulong hash = BatchReader<object?[]>.ChecksumOf(leaves, 0);
        foreach (IConvertible value in leaves.OfType<IConvertible>())
        {
            hash = Fingerprint.Of(Encoding.UTF8.GetBytes(value.ToString(CultureInfo.InvariantCulture)), hash);
        }

        return (uint)hash;
    }

    /// <summary>
    /// Summarizes a batch so that rounding hardly matters: by a checksum of everything but its floating-point tensors, and by the sum of
    /// those tensors' projections on a fixed direction, each relative to its norm.
    /// </summary>
    public static (uint Checksum, double Projection) Summarize(object? batch)
    {
        using TorchSharp.DisposeScope scope = NewDisposeScope();
        ILookup<bool, object?> leaves = ListLeaves(batch).ToLookup(static leaf => leaf is Tensor value && value.is_floating_point());
        double projection = 0;
        foreach (Tensor tensor in leaves[true].Cast<Tensor>())
        {
            Tensor values = (tensor.is_sparse ? tensor.SparseValues : tensor).detach().to(float64).reshape(-1).nan_to_num(0, 0, 0);
            Tensor direction = arange(values.numel(), float64, values.device).square().cos();
            double norm = values.norm().item<double>();
            if (norm > 0) projection += values.dot(direction).item<double>() / norm;
        }

        return (ComputeChecksum(leaves[false].ToArray()), projection);
    }

    /// <summary>Returns a checksum of the fields of a batch's first samples, if they have a type of the program's own.</summary>
    public static uint ComputeFieldChecksum(object? batch)
    {
        IEnumerable<object> samples = ListLeaves(batch).OfType<object>().Where(static leaf => leaf is not (Tensor or IConvertible));
        return ComputeChecksum(samples.Take(MaxInspectedSamples).SelectMany(ListFixedValues).ToArray());

        // Another kind of field may be a cache, which only the rank that has trained on the sample has filled.
        static IEnumerable<object?> ListFixedValues(object sample) => sample.GetType()
            .GetFields(BindingFlags.Instance | BindingFlags.Public | BindingFlags.NonPublic)
            .Where(static field => field.FieldType.IsPrimitive || field.FieldType == typeof(string) || IsFixedValue(field))
            .Select(field => field.GetValue(sample));

        static bool IsFixedValue(FieldInfo field) =>
            field.IsInitOnly && (field.FieldType == typeof(Tensor) || field.FieldType.GetElementType() is { IsPrimitive: true });
    }

    // The program may call view on its part, as it did on the whole batch.
    private static Tensor Narrow(Tensor tensor, int dimension, int start, int count)
    {
        Tensor part = tensor.narrow(dimension, start, count);
        if (dimension == 0 || !tensor.is_contiguous()) return part;
        using (part) return part.contiguous();
    }

    private static object? MapColumns(object? batch, Func<Tensor, Tensor> ofTensor, Func<IEnumerable<object?>, IEnumerable<object?>> ofList)
    {
        return batch switch
        {
            Tensor tensor when tensor.dim() > 0 => ofTensor(tensor),
            ITuple tuple => Activator.CreateInstance(tuple.GetType(), [.. ListItems(tuple).Select(MapItem)]),
            IDictionary dictionary => MapDictionary(dictionary),
            IList list when HoldsColumns(list) => CreateList(list, list.Cast<object?>().Select(MapItem)),
            IList list => CreateList(list, ofList(list.Cast<object?>())),
            null or IConvertible or Tensor => batch,
            _ => MapFields(batch),
        };

        object MapFields(object whole)
        {
            object mapped = RuntimeHelpers.GetUninitializedObject(whole.GetType());
            foreach (FieldInfo field in StoredValue.ListFields(whole.GetType()))
            {
                object? value = field.GetValue(whole);
                field.SetValue(mapped, MayHoldColumns(value) ? MapItem(value) : value);
            }

            return mapped;
        }

        object? MapItem(object? item) => MapColumns(item, ofTensor, ofList);

        IDictionary MapDictionary(IDictionary dictionary)
        {
            var mapped = (IDictionary)Activator.CreateInstance(dictionary.GetType())!;
            foreach (DictionaryEntry entry in dictionary) mapped[entry.Key] = MapItem(entry.Value);
            return mapped;
        }
    }

    private static IEnumerable<object> ListColumns(object? batch) => batch switch
    {
        null or IConvertible => [],
        Tensor tensor => tensor.dim() > 0 ? [tensor] : [],
        ITuple { Length: < 8 } tuple => ListItems(tuple).SelectMany(ListColumns),
        IDictionary dictionary => dictionary.Values.Cast<object?>().SelectMany(ListColumns),
        IList list when HoldsColumns(list) => list.Cast<object?>().SelectMany(ListColumns),
        IList list => [list],
        not ITuple when ListFieldValues(batch).OfType<Tensor>().Any() =>
            ListFieldValues(batch).Where(MayHoldColumns).SelectMany(ListColumns),
        _ => throw new ArgumentException(
            $"a {batch.GetType().Name} cannot be split among the ranks: use a tensor, an array or list of samples, or a tuple, record or "
            + "dictionary of those; or a DataLoader with a collate function"),
    };

    private static IEnumerable<object?> ListFieldValues(object batch) =>
        StoredValue.ListFields(batch.GetType()).Select(field => field.GetValue(batch));

    // Any other field, such as a device, describes the whole batch.
    private static bool MayHoldColumns(object? field) => field is Tensor or ITuple or IDictionary or IList;

    /// <summary>Lists the tensors, numbers and other objects in a batch or sample.</summary>
    public static IEnumerable<object?> ListLeaves(object? value) => value switch
    {
        ITuple tuple => ListItems(tuple).SelectMany(ListLeaves),
        IDictionary dictionary => dictionary.Values.Cast<object?>().SelectMany(ListLeaves),
        IList list => list.Cast<object?>().SelectMany(ListLeaves),
        _ => [value],
    };

    private static IEnumerable<object?> ListItems(ITuple tuple) => Enumerable.Range(0, tuple.Length).Select(index => tuple[index]);

    // As in TorchSharp's loaders, a list of tensors holds columns, such as the inputs and the labels, and not individual samples.
    private static bool HoldsColumns(IList list) => list is IEnumerable<Tensor>;

    private static IList CreateList(IList prototype, IEnumerable<object?> items)
    {
        object?[] all = [.. items];
        if (prototype is Array)
        {
            var array = Array.CreateInstanceFromArrayType(prototype.GetType(), all.Length);
            Array.Copy(all, array, all.Length);
            return array;
        }

        var list = (IList)Activator.CreateInstance(prototype.GetType())!;
        foreach (object? item in all) list.Add(item);
        return list;
    }
}
