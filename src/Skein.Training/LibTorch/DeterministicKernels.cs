using Skein.Core;

namespace Skein.Training;

/// <summary>Restricts LibTorch to deterministic kernels, like <c>torch.use_deterministic_algorithms(True)</c>. Thread-safe.</summary>
/// <remarks>LibTorch gives cuBLAS a workspace for each stream, so <c>CUBLAS_WORKSPACE_CONFIG</c> need not be set.</remarks>
public static unsafe class DeterministicKernels
{
    private static readonly HashSet<object> Scopes = [];

    internal static bool IsOn => Scopes.Count > 0;

    /// <summary>
    /// Applies the restriction to the whole process, until every result of this method is disposed. Meanwhile, an operator without a
    /// deterministic kernel throws.
    /// </summary>
    /// <exception cref="NotSupportedException">This build of LibTorch does not export the setting.</exception>
    public static IDisposable Enable()
    {
        NativeLibTorch.Load();
        var scope = new object();
        lock (Scopes)
        {
            Set(isOn: true);
            Scopes.Add(scope);
        }

        return new OnDispose(() => Leave(scope));
    }

    /// <inheritdoc cref="Enable" path="/exception"/>
    internal static void Probe()
    {
        lock (Scopes) Set(isOn: Scopes.Count > 0);
    }

    private static void Leave(object scope)
    {
        lock (Scopes)
        {
            Scopes.Remove(scope);
            Set(isOn: Scopes.Count > 0);
        }
    }

    private static void Set(bool isOn)
    {
        var getContext = (delegate* unmanaged<nint>)Find("_ZN2at13globalContextEv", "?globalContext@at@@YAAEAVContext@1@XZ");
        var setAlgorithms = (delegate* unmanaged<nint, int, int, void>)Find(
            "_ZN2at7Context26setDeterministicAlgorithmsEbb", "?setDeterministicAlgorithms@Context@at@@QEAAX_N0@Z");
        var setFilling = (delegate* unmanaged<nint, int, void>)Find(
            "_ZN2at7Context39setDeterministicFillUninitializedMemoryEb", "?setDeterministicFillUninitializedMemory@Context@at@@QEAAX_N@Z");

        // LibTorch would otherwise fill every new tensor with NaN, which costs a kernel and touches memory that is never used.
        setFilling(getContext(), 0);
        // If LibTorch only warned, fused attention would keep its nondeterministic backward pass. The setting covers cuDNN too.
        const int warnsOnly = 0;
        setAlgorithms(getContext(), isOn ? 1 : 0, warnsOnly);
    }

    private static nint Find(string itanium, string msvc)
    {
        nint function = NativeLibTorch.FindExport(new(itanium, msvc));
        if (function != 0) return function;
        throw new NotSupportedException($"this LibTorch has no setting for deterministic kernels: use version {LibTorchPackage.Version}");
    }
}
