using System.Runtime.InteropServices;
using System.Text;
using Skein.Training.LibTorch;
using static TorchSharp.torch;

namespace Skein.Export.Capture;

/// <summary>Records the ATen operators that the current thread runs, with LibTorch's own JIT tracer.</summary>
/// <remarks>
/// The tracer has no C interface, so this class calls C++ symbols and reads two object layouts, which are those of LibTorch 2.10 with
/// libstdc++ on x64. A C++ exception cannot cross into .NET and aborts the process: each call below either cannot throw, or has its
/// precondition checked first. A class that is returned by value is passed as a hidden first argument.
/// </remarks>
internal sealed unsafe class JitTracer : IDisposable
{
    private const string StdString = "NSt7__cxx1112basic_stringIcSt11char_traitsIcESaIcEEE";
    private const int StateBytes = 512, StateGraphWord = 2, NodeOutputsWord = 5, TensorTag = 1;
    private const long SupportedVersion = (2 << 8) | 10;

    private static readonly Lazy<Symbols> Native = new(static () => new Symbols());

    private readonly Symbols native = Native.Value;
    private readonly nint* state = (nint*)NativeMemory.AllocZeroed(StateBytes);
    private int scopes;

    /// <summary>Starts recording.</summary>
    public JitTracer()
    {
        Call(native.Construct, state);
        SetState(state);
    }

    /// <summary>Whether operators are still being recorded. An operator that fails turns the tracer off.</summary>
    public bool IsRecording => *(nint**)Call(native.GetState) == state;

    private void* Graph => (void*)state[StateGraphWord];

    /// <exception cref="PlatformNotSupportedException">The loaded LibTorch cannot be driven.</exception>
    public static void EnsureAvailable() => _ = Native.Value;

    /// <summary>Enters a tensor as the graph's next constant.</summary>
    /// <param name="tensor">A dense tensor that was not declared before.</param>
    /// <param name="detached">Its result of <c>detach</c> from before the recording: LibTorch refuses constants that require grad.</param>
    public void Declare(Tensor tensor, Tensor detached)
    {
        if (!IsRecording || detached.requires_grad || detached.is_sparse) throw new InvalidOperationException("cannot trace this tensor");
        // An IValue is a payload and a tag; these borrow the TensorImpl that the handle points to.
        nint* constant = stackalloc nint[] { *(nint*)detached.Handle, TensorTag };
        nint* original = stackalloc nint[] { *(nint*)tensor.Handle, TensorTag };
        Call(native.SetValue, original, Call(native.GetValue, constant));
    }

    /// <summary>Labels the following operators, until the matching <see cref="PopScope"/>.</summary>
    public void PushScope(string name)
    {
        fixed (byte* characters = Encoding.ASCII.GetBytes(name + '\0'))
        {
            nint* text = stackalloc nint[] { (nint)characters, name.Length, name.Length, 0 };
            Call(native.PushScope, Graph, text);
            scopes++;
        }
    }

    public void PopScope()
    {
        if (scopes == 0) return;
        scopes--;
        Call(native.PopScope, Graph);
    }

    /// <summary>Stops recording, and returns the graph as TorchScript IR.</summary>
    public string Finish()
    {
        SetState(null);
        nint* text = stackalloc nint[4];
        Call(native.Print, text, Graph, null);
        string result = Encoding.UTF8.GetString((byte*)text[0], checked((int)text[1]));
        if (text[0] != (nint)(text + 2)) NativeMemory.Free((void*)text[0]);     // a short std::string is stored inline
        return result;
    }

    /// <summary>Returns the tensors of some of the graph's constants.</summary>
    /// <param name="positions">Positions among all <c>prim::Constant</c> nodes, of nodes that hold a tensor.</param>
    public Tensor[] Constants(IReadOnlyList<int> positions)
    {
        nint* nodes = stackalloc nint[3];       // std::vector<Node*>
        nint* value = stackalloc nint[3];       // std::optional<IValue>
        Call(native.FindNodes, nodes, Graph, native.ConstantKind, (void*)1);    // recursive: each scope is a block
        try
        {
            var tensors = new Tensor[positions.Count];
            for (int i = 0; i < tensors.Length; i++)
            {
                var node = (nint**)nodes[0] + positions[i];
                if (node < (nint**)nodes[1]) Call(native.ToIValue, value, *(void**)(*node)[NodeOutputsWord]);
                if (node >= (nint**)nodes[1] || (byte)value[2] == 0 || (int)value[1] != TensorTag)
                {
                    throw new InvalidOperationException($"constant {positions[i]} of the trace is not a tensor");
                }

                // A TorchSharp handle is a heap-allocated at::Tensor, which takes over the IValue's reference.
                var handle = (nint*)NativeMemory.Alloc((nuint)sizeof(nint));
                *handle = value[0];
                tensors[i] = Tensor.UnsafeCreateTensor((nint)handle);
            }

            return tensors;
        }
        finally
        {
            NativeMemory.Free((void*)nodes[0]);
        }
    }

    public void Dispose()
    {
        SetState(null);
        Call(native.Destroy, state);
        NativeMemory.Free(state);
    }

    private static void* Call(nint function, void* a = null, void* b = null, void* c = null, void* d = null) =>
        ((delegate* unmanaged<void*, void*, void*, void*, void*>)function)(a, b, c, d);

    private void SetState(void* value)
    {
        nint* shared = stackalloc nint[] { (nint)value, 0 };    // a std::shared_ptr without an owner
        Call(native.SetState, shared);
    }

    private sealed class Symbols
    {
        public readonly nint Construct, Destroy, GetState, SetState, GetValue, SetValue, PushScope, PopScope, Print, FindNodes, ToIValue;
        public readonly void* ConstantKind;

        private readonly nint library;

        public Symbols()
        {
            if (!OperatingSystem.IsLinux() || RuntimeInformation.ProcessArchitecture != Architecture.X64)
            {
                throw Unavailable($"this is {RuntimeInformation.RuntimeIdentifier}");
            }

            NativeLibTorch.Load();
            if (!NativeLibrary.TryLoad("libtorch_cpu.so", out library)) throw Unavailable("libtorch_cpu.so is not loaded");
            long version = (long)Call(Find("aoti_torch_abi_version")) >> 48;
            if (version != SupportedVersion) throw Unavailable($"LibTorch {version >> 8}.{version & 0xFF} is loaded");

            Construct = Find("_ZN5torch3jit6tracer12TracingStateC1Ev");
            Destroy = Find("_ZN5torch3jit6tracer12TracingStateD1Ev");
            GetState = Find("_ZN5torch3jit6tracer15getTracingStateEv");
            SetState = Find("_ZN5torch3jit6tracer15setTracingStateESt10shared_ptrINS1_12TracingStateEE");
            GetValue = Find("_ZN5torch3jit6tracer13getValueTraceERKN3c106IValueE");
            SetValue = Find("_ZN5torch3jit6tracer13setValueTraceERKN3c106IValueEPNS0_5ValueE");
            PushScope = Find("_ZN5torch3jit5Graph10push_scopeERK" + StdString);
            PopScope = Find("_ZN5torch3jit5Graph9pop_scopeEv");
            Print = Find("_ZNK5torch3jit5Graph8toStringB5cxx11Eb");
            FindNodes = Find("_ZN5torch3jit12findAllNodesERNS0_5GraphEN3c106SymbolEb");
            ToIValue = Find("_ZN5torch3jit8toIValueEPKNS0_5ValueE");
            ReadOnlySpan<byte> kind = "prim::Constant"u8;
            fixed (byte* characters = kind)
            {
                nint* text = stackalloc nint[] { (nint)characters, kind.Length, kind.Length, 0 };
                ConstantKind = (void*)(uint)Call(Find("_ZN3c106Symbol14fromQualStringERK" + StdString), text);
            }
        }

        private static PlatformNotSupportedException Unavailable(string reason) =>
            new($"ONNX export needs LibTorch 2.10 on Linux x64, but {reason}: save the weights and export them on such a machine");

        private nint Find(string symbol) =>
            NativeLibrary.TryGetExport(library, symbol, out nint address) ? address : throw Unavailable($"this LibTorch lacks {symbol}");
    }
}
