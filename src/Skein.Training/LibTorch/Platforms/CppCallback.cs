using System.Runtime.InteropServices;

namespace Skein.Training.LibTorch.Platforms;

/// <summary>
/// Presents an action to LibTorch as a C++ object, in the layouts of GCC with libstdc++, Clang with libc++, and Microsoft's compiler. The
/// action must not throw, because an exception cannot cross C++ frames.
/// </summary>
/// <remarks>
/// The object is a virtual table and a weak handle of the action. Its destructors do nothing, and its two words are never freed, because
/// LibTorch may destroy its last reference at any later time. Once this instance is disposed, the object calls nothing.
/// </remarks>
internal sealed unsafe class CppCallback : IDisposable
{
    /// <summary>The size in pointers of the largest <c>std::function</c>, which is Microsoft's.</summary>
    public const int FunctionWords = 8;

    // Each table is at most as long as that of libc++'s __base.
    private const int TableSlots = 9;

    private static readonly bool IsMsvc = OperatingSystem.IsWindows();
    private static readonly bool IsLibstdcpp = !IsMsvc && !OperatingSystem.IsMacOS();

    // A virtual destructor takes one slot under Microsoft's compiler, and otherwise two.
    private static readonly nint FunctorTable = CreateTable(callSlot: IsMsvc ? 1 : 2);

    // Microsoft's _Func_base::_Do_call follows _Copy and _Move. The operator() of libc++'s __base follows the destructor, two overloads
    // of __clone, destroy and destroy_deallocate.
    private static readonly nint TargetTable = CreateTable(callSlot: IsMsvc ? 2 : 6);

    private readonly nint* native = (nint*)NativeMemory.Alloc(2, (nuint)sizeof(nint));
    private readonly Action action;

    private CppCallback(nint table, Action action)
    {
        this.action = action;
        native[0] = table;
        native[1] = GCHandle.ToIntPtr(GCHandle.Alloc(this, GCHandleType.Weak));
    }

    /// <summary>The address of the C++ object.</summary>
    public nint Address => (nint)native;

    /// <summary>Creates an object of a class whose first virtual members are its destructor and its <c>operator()</c>.</summary>
    public static CppCallback CreateFunctor(Action action) => new(FunctorTable, action);

    /// <summary>Creates the target of the functions that <see cref="WriteFunction"/> writes.</summary>
    public static CppCallback CreateFunctionTarget(Action action) => new(TargetTable, action);

    /// <summary>Fills <see cref="FunctionWords"/> pointers with a <c>std::function&lt;void()&gt;</c> that calls this target.</summary>
    public void WriteFunction(nint* function)
    {
        // Microsoft's function and that of libc++ end with the target's address, after a buffer that a target on the heap leaves unused.
        new Span<nint>(function, FunctionWords).Fill(Address);
        if (!IsLibstdcpp) return;

        // That of libstdc++ is two words of data, a manager and an invoker.
        function[2] = (nint)(delegate* unmanaged<nint*, nint*, int, byte>)&Manage;
        function[3] = (nint)(delegate* unmanaged<nint**, void>)&CallData;
    }

    public void Dispose()
    {
        nint handle = Interlocked.Exchange(ref native[1], 0);
        if (handle != 0) GCHandle.FromIntPtr(handle).Free();
    }

    private static nint CreateTable(int callSlot)
    {
        var table = (nint*)NativeMemory.Alloc(TableSlots, (nuint)sizeof(nint));
        new Span<nint>(table, TableSlots).Fill((nint)(delegate* unmanaged<nint, nint>)&ReturnSelf);
        table[callSlot] = (nint)(delegate* unmanaged<nint*, void>)&CallSelf;
        return (nint)table;
    }

    private static void Call(nint* self)
    {
        if (self[1] != 0 && GCHandle.FromIntPtr(self[1]).Target is CppCallback callback) callback.action();
    }

    [UnmanagedCallersOnly]
    private static void CallSelf(nint* self) => Call(self);

    [UnmanagedCallersOnly]
    private static void CallData(nint** data) => Call(*data);

    // Serves as every destructor, and as every method that clones the object.
    [UnmanagedCallersOnly]
    private static nint ReturnSelf(nint self) => self;

    [UnmanagedCallersOnly]
    private static byte Manage(nint* destination, nint* source, int operation)
    {
        const int Clone = 2;
        if (operation == Clone) *destination = *source;
        return 0;
    }
}
