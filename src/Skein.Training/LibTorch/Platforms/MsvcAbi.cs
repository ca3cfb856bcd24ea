using System.Runtime.InteropServices;
using System.Text;

namespace Skein.Training.LibTorch.Platforms;

/// <summary>Microsoft's compiler on x64. A string is 16 bytes that hold a pointer or short text, a length, and a capacity.</summary>
internal sealed unsafe class MsvcAbi : CppAbi
{
    // A string with at least this capacity keeps its text on the heap.
    private const int HeapCapacity = 16;

    // std::allocator aligns blocks of at least this size, and keeps the address from malloc in front of them.
    private const int AlignedBytes = 4096;

    public override bool PassesThisBeforeResult => true;

    public override void Borrow(nint* text, byte* characters, int length) =>
        (text[0], text[1], text[2], text[3]) = ((nint)characters, 0, length, Math.Max(length, HeapCapacity));

    public override string CallForString(nint method, void* self)
    {
        nint* text = stackalloc nint[StringWords];
        Call(method, self, text);
        bool isOnHeap = text[3] >= HeapCapacity;
        string result = Encoding.UTF8.GetString(isOnHeap ? (byte*)text[0] : (byte*)text, checked((int)text[2]));
        if (isOnHeap) Free(text[0], text[3] + 1);
        return result;
    }

    public override uint CallForWrappedInteger(nint function, void* argument)
    {
        uint result;
        Call(function, &result, argument);
        return result;
    }

    public override void Free(nint block, nint bytes) => NativeMemory.Free(bytes >= AlignedBytes ? ((void**)block)[-1] : (void*)block);

    /// <summary>Finds the slot in the import address table, through the PE header. A library's handle is its base address.</summary>
    public override nint* FindImport(nint library, NativeSymbol symbol, nint function)
    {
        const int HeaderPointer = 0x3c, Directories = 24 + 112, ImportAddressTable = 12;
        int* directory = (int*)(library + *(int*)(library + HeaderPointer) + Directories) + (2 * ImportAddressTable);
        var table = (nint*)(library + directory[0]);
        int index = new ReadOnlySpan<nint>(table, directory[1] / sizeof(nint)).IndexOf(function);
        return index < 0 ? null : table + index;
    }

    public override void SetImport(nint* slot, nint function) =>
        NativePlatform.Current.Overwrite((byte*)slot, BitConverter.GetBytes(function));
}
