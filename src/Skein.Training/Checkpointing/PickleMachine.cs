using System.Buffers.Binary;
using System.Numerics;
using System.Text;
using PickledDictionary = System.Collections.Generic.List<System.Collections.Generic.KeyValuePair<object?, object?>>;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Interprets pickle protocols 2 to 5 without executing anything. It builds dictionaries, lists, tuples, strings, numbers and
/// <see cref="PickledTensor"/>s; every other object becomes an <see cref="Opaque"/> placeholder. It never recurses, so nesting is bounded
/// only by the opcode limit.
/// </summary>
internal sealed class PickleMachine(byte[] pickle)
{
    // About 100,000 tensors. An opcode of one byte can allocate an object, so the file's size alone does not bound memory.
    private const int MaxOpcodes = 4_000_000;
    private const int MaxNameLength = 256;

    private static readonly object Mark = new();

    private readonly Stack<object?> stack = new();
    private readonly Dictionary<int, object?> memo = [];
    private int position;

    /// <summary>Returns the pickled object.</summary>
    /// <exception cref="InvalidDataException">The pickle is damaged or exceeds a limit.</exception>
    public static object? Run(byte[] pickle)
    {
        var machine = new PickleMachine(pickle);
        try
        {
            return machine.Run();
        }
        catch (Exception error) when (error is InvalidCastException or InvalidOperationException or ArgumentException
            or IndexOutOfRangeException or NullReferenceException or KeyNotFoundException or OverflowException)
        {
            throw new InvalidDataException($"its data.pkl is damaged before byte {machine.position}", error);
        }
    }

    private object? Run()
    {
        for (int count = 0; count < MaxOpcodes; count++)
        {
            byte code = pickle[position++];
            switch (code)
            {
                case 0x80: ReadBytes(1); break; // PROTO
                case 0x95: ReadBytes(sizeof(long)); break; // FRAME
                case (byte)'.': return stack.Pop(); // STOP
                case (byte)'(': stack.Push(Mark); break; // MARK
                case (byte)'}': stack.Push(new PickledDictionary()); break; // EMPTY_DICT
                case (byte)']' or 0x8f: stack.Push(new List<object?>()); break; // EMPTY_LIST, EMPTY_SET
                case (byte)')': stack.Push(Array.Empty<object?>()); break; // EMPTY_TUPLE
                case (byte)'N': stack.Push(null); break; // NONE
                case 0x88 or 0x89: stack.Push(code == 0x88); break; // NEWTRUE, NEWFALSE
                case (byte)'K': stack.Push((long)pickle[position++]); break; // BININT1
                case (byte)'M': stack.Push((long)BinaryPrimitives.ReadUInt16LittleEndian(ReadBytes(2))); break; // BININT2
                case (byte)'J': stack.Push((long)ReadInt32()); break; // BININT
                case 0x8a: stack.Push(DecodeInteger(ReadBytes(pickle[position++]))); break; // LONG1
                case 0x8b: stack.Push(DecodeInteger(ReadBytes(ReadInt32()))); break; // LONG4
                case (byte)'G': stack.Push(BinaryPrimitives.ReadDoubleBigEndian(ReadBytes(8))); break; // BINFLOAT
                case (byte)'X' or (byte)'T': stack.Push(Encoding.UTF8.GetString(ReadBytes(ReadInt32()))); break; // BINUNICODE, BINSTRING
                case 0x8c or (byte)'U': stack.Push(Encoding.UTF8.GetString(ReadBytes(pickle[position++]))); break; // Their SHORT_ forms
                case (byte)'C': SkipBytes(pickle[position++]); break; // SHORT_BINBYTES
                case (byte)'B': SkipBytes(ReadInt32()); break; // BINBYTES
                case 0x8e or 0x96: SkipBytes(checked((int)BinaryPrimitives.ReadInt64LittleEndian(ReadBytes(8)))); break; // BINBYTES8
                case (byte)'c': stack.Push(ResolveGlobal(ReadLine(), ReadLine())); break; // GLOBAL
                case 0x93: PopAndPush(2, static names => ResolveGlobal((string)names[0]!, (string)names[1]!)); break; // STACK_GLOBAL
                case (byte)'q': memo[pickle[position++]] = stack.Peek(); break; // BINPUT
                case (byte)'r': memo[ReadInt32()] = stack.Peek(); break; // LONG_BINPUT
                case 0x94: memo[memo.Count] = stack.Peek(); break; // MEMOIZE
                case (byte)'h': stack.Push(memo[pickle[position++]]); break; // BINGET
                case (byte)'j': stack.Push(memo[ReadInt32()]); break; // LONG_BINGET
                case (byte)'t' or 0x91: stack.Push(PopToMark()); break; // TUPLE, FROZENSET
                case 0x85 or 0x86 or 0x87: PopAndPush(code - 0x84, static items => items); break; // TUPLE1, TUPLE2, TUPLE3
                case (byte)'R': PopAndPush(2, static call => Call((Opaque)call[0]!, (object?[])call[1]!)); break; // REDUCE
                case 0x81 or 0x92: PopAndPush(code == 0x81 ? 2 : 3, static call => (Opaque)call[0]!); break; // NEWOBJ, NEWOBJ_EX
                case (byte)'Q': PopAndPush(1, static id => ResolveStorage((object?[])id[0]!)); break; // BINPERSID
                case (byte)'s': SetItems(Pop(2)); break; // SETITEM
                case (byte)'u': SetItems(PopToMark()); break; // SETITEMS
                case (byte)'a': AppendItems(Pop(1)); break; // APPEND
                case (byte)'e' or 0x90: AppendItems(PopToMark()); break; // APPENDS, ADDITEMS
                case (byte)'b' or (byte)'0': stack.Pop(); break; // BUILD (attributes are not needed), POP
                case (byte)'1': PopToMark(); break; // POP_MARK
                default: throw new InvalidDataException($"its data.pkl has the unsupported opcode {code} at byte {position - 1}");
            }
        }

        throw new InvalidDataException($"its data.pkl has more than {MaxOpcodes} opcodes");
    }

    private static object Call(Opaque function, object?[] arguments) => function.Name switch
    {
        "collections.OrderedDict" when arguments.Length == 0 => new PickledDictionary(),
        // (storage, offset, shape, strides, requires_grad, hooks[, {"neg": True, "conj": True}])
        "torch._utils._rebuild_tensor_v2" => (PickledTensor)arguments[0]! with
        {
            Offset = (long)arguments[1]!,
            Shape = ToDimensions(arguments[2]),
            Strides = ToDimensions(arguments[3]),
            IsNegated = arguments is [_, _, _, _, _, _, PickledDictionary bits]
                && bits.Take(2).Any(static bit => bit is { Key: "neg", Value: true }),
        },
        "torch._utils._rebuild_parameter" or "torch._utils._rebuild_parameter_with_state" => arguments[0]!,
        _ => function,
    };

    private static long[] ToDimensions(object? tuple) => tuple is object?[] { Length: <= TensorStream.MaxDimensions } numbers
        ? [.. numbers.Cast<long>()]
        : throw new InvalidDataException($"a tensor's shape or strides are not a tuple of at most {TensorStream.MaxDimensions} integers");

    private static Opaque ResolveGlobal(string module, string name) => module.Length + name.Length <= MaxNameLength
        ? new Opaque($"{module}.{name}")
        : throw new InvalidDataException($"its data.pkl has a class name of more than {MaxNameLength} characters");

    // ("storage", type, entry name, device, number of elements)
    private static PickledTensor ResolveStorage(object?[] id) => new(((Opaque)id[1]!).Name, (string)id[2]!, 0, [], []);

    private static object DecodeInteger(ReadOnlySpan<byte> digits) =>
        digits.Length > sizeof(long) ? new Opaque("large integer") : (long)new BigInteger(digits);

    private int ReadInt32() => BinaryPrimitives.ReadInt32LittleEndian(ReadBytes(sizeof(int)));

    private ReadOnlySpan<byte> ReadBytes(int count)
    {
        ReadOnlySpan<byte> bytes = pickle.AsSpan(position, count);
        position += count;
        return bytes;
    }

    private void SkipBytes(int count)
    {
        ReadBytes(count);
        stack.Push(new Opaque("byte string"));
    }

    private string ReadLine()
    {
        ReadOnlySpan<byte> line = ReadBytes(pickle.AsSpan(position).IndexOf((byte)'\n'));
        position++;
        return Encoding.UTF8.GetString(line);
    }

    private void PopAndPush(int count, Func<object?[], object?> make) => stack.Push(make(Pop(count)));

    private object?[] Pop(int count)
    {
        var items = new object?[count];
        for (int i = count - 1; i >= 0; i--) items[i] = stack.Pop();
        return items;
    }

    private object?[] PopToMark()
    {
        var items = new List<object?>();
        for (object? item = stack.Pop(); !ReferenceEquals(item, Mark); item = stack.Pop()) items.Add(item);
        items.Reverse();
        return [.. items];
    }

    private void SetItems(object?[] items)
    {
        if (stack.Peek() is Opaque) return;
        var dictionary = (PickledDictionary)stack.Peek()!;
        for (int i = 0; i < items.Length; i += 2) dictionary.Add(new KeyValuePair<object?, object?>(items[i], items[i + 1]));
    }

    private void AppendItems(object?[] items)
    {
        if (stack.Peek() is not Opaque) ((List<object?>)stack.Peek()!).AddRange(items);
    }

    /// <summary>A class or function that the pickle names, or the object that calling it would have made.</summary>
    public sealed record Opaque(string Name);
}
