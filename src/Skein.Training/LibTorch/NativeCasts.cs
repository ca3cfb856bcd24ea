using System.Collections.Concurrent;
using System.Runtime.InteropServices;
using Skein.Training.LibTorch.Platforms;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.LibTorch;

/// <summary>Keeps <c>module.to</c> from ending the process when a parameter is a <see cref="LockedTensor"/>.</summary>
/// <remarks>
/// TorchSharp converts the parameters of layers such as <c>Embedding</c> twice: with LibTorch's virtual <c>Module::to</c>, whose C++
/// exception nothing catches, and then one by one, with ordinary errors. A copy of the layer's virtual table skips the first. Windows
/// needs none, because .NET turns C++ exceptions into <see cref="SEHException"/> there.
/// </remarks>
internal static unsafe class NativeCasts
{
    private static readonly string[] Overloads =
    [
        "_ZN5torch2nn6Module2toEN3c1010ScalarTypeEb", "_ZN5torch2nn6Module2toEN3c106DeviceEb",
        "_ZN5torch2nn6Module2toEN3c106DeviceENS2_10ScalarTypeEb",
    ];

    private static readonly Lazy<int[]> Slots = new(FindSlots);

    // One for each C++ class. They are never freed, because a module's destructor is called through its table.
    private static readonly ConcurrentDictionary<nint, nint> Copies = new();

    public static bool IsNeeded => !OperatingSystem.IsWindows();

    /// <summary>Disables LibTorch's conversion, for good, in those of the layers that have a locked parameter.</summary>
    public static void Disable(IEnumerable<nn.Module> layers)
    {
        // A TorchScript module is another C++ class.
        foreach (nn.Module layer in layers.Where(static layer => layer is not jit.ScriptModule))
        {
            if (!layer.parameters(recurse: false).Any(LockedTensor.Is) || Slots.Value.Length == 0) continue;
            nint* table = FindTable(layer);
            if (!Copies.Values.Contains(*table)) *table = Copies.GetOrAdd(*table, CopyTable);
        }
    }

    /// <exception cref="NotSupportedException">The virtual tables cannot be copied here.</exception>
    public static void Probe()
    {
        if (Slots.Value.Length == 0) throw new NotSupportedException("the size or the layout of a layer's virtual table is unknown here");
    }

    // A handle is the address of a shared pointer, and the object begins with the address of its virtual table.
    private static nint* FindTable(nn.Module module)
    {
        var handle = (SafeHandle)TorchSharpInternals.FindField(typeof(nn.Module), "handle").GetValue(module)!;
        return *(nint**)handle.DangerousGetHandle();
    }

    // Some classes override the functions, so their places come from one that does not. Empty if one is missing.
    private static int[] FindSlots()
    {
        nint[] functions = Array.ConvertAll(Overloads, static name => NativeLibTorch.FindExport(new(name)));
        if (functions.Contains(0)) return [];
        using var scope = NewDisposeScope();
        // Without elements, it draws no random numbers.
        using Embedding plain = nn.Embedding(0, 0);
        nint address = *FindTable(plain);
        if (NativePlatform.Current.Abi?.FindBounds(address) is not var (_, end)) return [];
        nint[] table = new ReadOnlySpan<nint>((nint*)address, (int)(end - address) / sizeof(nint)).ToArray();
        int[] slots = Array.ConvertAll(functions, function => Array.IndexOf(table, function));
        return slots.Contains(-1) ? [] : slots;
    }

    private static nint CopyTable(nint original)
    {
        // Only the binding's class for modules written in C# has no symbol, and LibTorch does not know their parameters.
        if (NativePlatform.Current.Abi!.FindBounds(original) is not var (start, end)) return original;
        var whole = (byte*)NativeMemory.Alloc((nuint)(end - start));
        NativeMemory.Copy((void*)start, whole, (nuint)(end - start));
        // An object points behind the table's header.
        var copy = (nint*)(whole + (original - start));
        foreach (int slot in Slots.Value) copy[slot] = (nint)(delegate* unmanaged<void>)&Skip;
        return (nint)copy;
    }

    [UnmanagedCallersOnly]
    private static void Skip() { }
}
