using System.Collections.Concurrent;
using System.Reflection;
using System.Runtime.InteropServices;
using Skein.Training.LibTorch;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>Keeps <c>module.to</c> from ending the process when a parameter is a <see cref="LockedTensor"/>.</summary>
/// <remarks>
/// TorchSharp converts the parameters of layers such as <c>Embedding</c> twice: with LibTorch's virtual <c>Module::to</c>, whose C++
/// exception nothing catches, and then one by one, with ordinary errors. A copy of the layer's virtual table skips the first. Windows
/// needs none, because .NET turns C++ exceptions into <see cref="SEHException"/> there.
/// </remarks>
internal static unsafe class NativeCasts
{
    // More words than a module's virtual table has on either side of its address.
    private const int Reach = 32;

    private static readonly string[] Overloads =
    [
        "_ZN5torch2nn6Module2toEN3c1010ScalarTypeEb", "_ZN5torch2nn6Module2toEN3c106DeviceEb",
        "_ZN5torch2nn6Module2toEN3c106DeviceENS2_10ScalarTypeEb",
    ];

    private static readonly FieldInfo? HandleField = typeof(nn.Module).GetField("handle", BindingFlags.Instance | BindingFlags.NonPublic);
    private static readonly Lazy<int[]> Slots = new(FindSlots);

    // One for each C++ class. They are never freed, because a module's destructor is called through its table.
    private static readonly ConcurrentDictionary<nint, nint> Copies = new();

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

    // A handle is the address of a shared pointer, and the object begins with the address of its virtual table.
    private static nint* FindTable(nn.Module module) => *(nint**)((SafeHandle)HandleField!.GetValue(module)!).DangerousGetHandle();

    // Some classes override the functions, so their places come from one that does not. Empty if one is missing.
    private static int[] FindSlots()
    {
        nint[] functions = Array.ConvertAll(Overloads, static name => NativeLibTorch.FindExport(new(name)));
        if (HandleField is null || functions.Contains(0)) return [];
        using Identity plain = nn.Identity();
        nint[] table = new ReadOnlySpan<nint>((nint*)*FindTable(plain), Reach).ToArray();
        int[] slots = Array.ConvertAll(functions, function => Array.IndexOf(table, function));
        return slots.Contains(-1) ? [] : slots;
    }

    private static nint CopyTable(nint original)
    {
        nuint bytes = (nuint)(2 * Reach * sizeof(nint));
        nint* copy = (nint*)NativeMemory.Alloc(bytes) + Reach;
        NativeMemory.Copy((nint*)original - Reach, copy - Reach, bytes);
        foreach (int slot in Slots.Value) copy[slot] = (nint)(delegate* unmanaged<void>)&Skip;
        return (nint)copy;
    }

    [UnmanagedCallersOnly]
    private static void Skip() { }
}
