namespace Skein.Training.LibTorch.Platforms;

/// <summary>The calling convention and standard library of the compiler that built LibTorch, for functions without a C interface.</summary>
/// <remarks>Every ABI here passes the address for a free function's class result as a hidden first argument.</remarks>
internal abstract unsafe class CppAbi
{
    /// <summary>The size of a <c>std::string</c> in pointers.</summary>
    public const int StringWords = 4;

    /// <summary>Whether a method takes <c>this</c> before the address for its class result, instead of after it.</summary>
    public virtual bool PassesThisBeforeResult => false;

    /// <summary>Calls a function with up to four pointer or integer arguments.</summary>
    public static void* Call(nint function, void* a = null, void* b = null, void* c = null, void* d = null) =>
        ((delegate* unmanaged<void*, void*, void*, void*, void*>)function)(a, b, c, d);

    /// <summary>Fills <paramref name="text"/> with a constant <c>std::string</c> that borrows null-terminated characters.</summary>
    public abstract void Borrow(nint* text, byte* characters, int length);

    /// <summary>Calls a method that returns a <c>std::string</c>, with zero as its only argument.</summary>
    public abstract string CallForString(nint method, void* self);

    /// <summary>Calls a function that returns a class with a constructor and one 32-bit field.</summary>
    public abstract uint CallForWrappedInteger(nint function, void* argument);

    /// <summary>Frees a block from <c>std::allocator</c>.</summary>
    public abstract void Free(nint block, nint bytes);

    /// <summary>Returns the slot through which a loaded library calls an imported function, or null if it has none.</summary>
    /// <param name="library">The importing library's handle.</param>
    /// <param name="symbol">The function's name.</param>
    /// <param name="function">The function's address.</param>
    public abstract nint* FindImport(nint library, NativeSymbol symbol, nint function);

    /// <summary>Changes a slot from <see cref="FindImport"/>. Its page keeps the protection that the loader gave it.</summary>
    public abstract void SetImport(nint* slot, nint function);

    /// <summary>Returns the extent of the exported object around an address; null if the system does not report it.</summary>
    public virtual (nint Start, nint End)? FindBounds(nint address) => null;
}
