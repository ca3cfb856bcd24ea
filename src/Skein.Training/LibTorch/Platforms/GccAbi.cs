using System.Runtime.InteropServices;
using System.Text;

namespace Skein.Training.LibTorch.Platforms;

/// <summary>GCC with libstdc++ on x64 Linux. A string is a pointer, a length, and 16 bytes that hold the capacity or short text.</summary>
internal sealed unsafe class GccAbi : CppAbi
{
    public override void Borrow(nint* text, byte* characters, int length) =>
        (text[0], text[1], text[2], text[3]) = ((nint)characters, length, length, 0);

    public override string CallForString(nint method, void* self)
    {
        nint* text = stackalloc nint[StringWords];
        Call(method, text, self);
        string result = Encoding.UTF8.GetString((byte*)text[0], checked((int)text[1]));
        if (text[0] != (nint)(text + 2)) Free(text[0], text[2] + 1);
        return result;
    }

    public override uint CallForWrappedInteger(nint function, void* argument) => (uint)Call(function, argument);

    public override void Free(nint block, nint bytes) => NativeMemory.Free((void*)block);

    /// <summary>Finds the slot in the global offset table, through the ELF dynamic section.</summary>
    public override nint* FindImport(nint library, NativeSymbol symbol, nint function)
    {
        const long RelocationBytes = 2, Strings = 5, Symbols = 6, Relocations = 23;
        const int LinkMap = 2, EntryWords = 3;
        nint* map = null;
        if (LibraryInfo(library, LinkMap, &map) != 0) return null;
        var table = new Dictionary<long, nint>();
        for (var entry = (nint*)map[2]; entry[0] != 0; entry += 2) table[entry[0]] = entry[1];
        var relocation = (nint*)table.GetValueOrDefault(Relocations);
        for (nint* end = relocation + (table.GetValueOrDefault(RelocationBytes) / 8); relocation < end; relocation += EntryWords)
        {
            uint name = *(uint*)((nint*)table[Symbols] + (EntryWords * (relocation[1] >> 32)));
            if (Marshal.PtrToStringUTF8(table[Strings] + (nint)name) != symbol.Itanium) continue;
            nint slot = map[0] + relocation[0];
            // The binding is linked for lazy binding, so the loader keeps its table writable.
            if (LinuxPlatform.IsWritable(slot)) return (nint*)slot;
        }

        return null;
    }

    public override void SetImport(nint* slot, nint function) => *slot = function;

    public override (nint Start, nint End)? FindBounds(nint address)
    {
        // RTLD_DL_SYMENT, and words of Dl_info and Elf64_Sym.
        const int SymbolEntry = 1, InfoWords = 4, StartWord = 3, SizeWord = 2;
        nint* info = stackalloc nint[InfoWords];
        nint* symbol = null;
        if (AddressInfo(address, info, &symbol, SymbolEntry) == 0 || symbol is null) return null;
        return (info[StartWord], info[StartWord] + symbol[SizeWord]);
    }

    [DllImport("libdl.so.2", EntryPoint = "dladdr1")]
    private static extern int AddressInfo(nint address, nint* info, nint** extra, int request);

    [DllImport("libdl.so.2", EntryPoint = "dlinfo")]
    private static extern int LibraryInfo(nint library, int request, nint** result);
}
