using System.Runtime.InteropServices;
using System.Text;
using Skein.Training.LibTorch;
using Skein.Training.LibTorch.Platforms;
using static Skein.Training.LibTorch.Platforms.CppAbi;

namespace Skein.Export.Capture;

/// <summary>Records the ATen operators that the current thread runs, with LibTorch's own JIT tracer.</summary>
/// <remarks>
/// The tracer has no C interface, so this class calls C++ symbols (<see cref="CppAbi"/>) and reads two object layouts, which are those of
/// LibTorch 2.10 to 2.12 on x64. A C++ exception cannot cross into .NET and aborts the process: each call below either cannot throw, or
/// has its precondition checked first.
/// </remarks>
internal sealed unsafe class JitTracer : IDisposable
{
    private const int StateBytes = 512, StateGraphWord = 2, NodeOutputsWord = 5, TensorTag = 1;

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

    /// <summary>Traces one operator, and reads its constant back.</summary>
    /// <exception cref="NotSupportedException">The tracer is missing, or its result is wrong.</exception>
    public static void Probe()
    {
        using var scope = NewDisposeScope();
        Tensor input = arange(3, float32, CPU);
        Tensor detached = input.detach();
        using var tracer = new JitTracer();
        tracer.Declare(input, detached);
        input.neg();
        if (tracer.Finish().Contains("aten::neg", StringComparison.Ordinal) && tracer.Constants([0])[0].Equals(input)) return;
        throw new NotSupportedException("the tracer of this build of LibTorch has an unknown layout");
    }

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
            nint* text = stackalloc nint[StringWords];
            native.Abi.Borrow(text, characters, name.Length);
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
        return native.Abi.CallForString(native.Print, Graph);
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
            native.Abi.Free(nodes[0], nodes[2] - nodes[0]);
        }
    }

    public void Dispose()
    {
        SetState(null);
        Call(native.Destroy, state);
        NativeMemory.Free(state);
    }

    private void SetState(void* value)
    {
        nint* shared = stackalloc nint[] { (nint)value, 0 };    // a std::shared_ptr without an owner
        Call(native.SetState, shared);
    }

    private sealed class Symbols
    {
        private const string GccString = "NSt7__cxx1112basic_stringIcSt11char_traitsIcESaIcEEE";
        private const string MsvcString = "?$basic_string@DU?$char_traits@D@std@@V?$allocator@D@2@@std@@";
        private const string MsvcState = "?$shared_ptr@UTracingState@tracer@jit@torch@@@std@@";
        private const string MsvcNodes = "?$vector@PEAUNode@jit@torch@@V?$allocator@PEAUNode@jit@torch@@@std@@@std@@";

        public readonly CppAbi Abi = NativePlatform.Current.Abi ?? throw Unavailable($"this is {RuntimeInformation.RuntimeIdentifier}");
        public readonly nint Construct, Destroy, GetState, SetState, GetValue, SetValue, PushScope, PopScope, Print, FindNodes, ToIValue;
        public readonly void* ConstantKind;

        public Symbols()
        {
            NativeLibTorch.Load();
            Construct = Find("_ZN5torch3jit6tracer12TracingStateC1Ev", "??0TracingState@tracer@jit@torch@@QEAA@XZ");
            Destroy = Find("_ZN5torch3jit6tracer12TracingStateD1Ev", "??1TracingState@tracer@jit@torch@@QEAA@XZ");
            GetState = Find("_ZN5torch3jit6tracer15getTracingStateEv", $"?getTracingState@tracer@jit@torch@@YAAEBV{MsvcState}XZ");
            SetState = Find(
                "_ZN5torch3jit6tracer15setTracingStateESt10shared_ptrINS1_12TracingStateEE",
                $"?setTracingState@tracer@jit@torch@@YAXV{MsvcState}@Z");
            GetValue = Find(
                "_ZN5torch3jit6tracer13getValueTraceERKN3c106IValueE",
                "?getValueTrace@tracer@jit@torch@@YAPEAUValue@23@AEBUIValue@c10@@@Z");
            SetValue = Find(
                "_ZN5torch3jit6tracer13setValueTraceERKN3c106IValueEPNS0_5ValueE",
                "?setValueTrace@tracer@jit@torch@@YAXAEBUIValue@c10@@PEAUValue@23@@Z");
            PushScope = Find($"_ZN5torch3jit5Graph10push_scopeERK{GccString}", $"?push_scope@Graph@jit@torch@@QEAAXAEBV{MsvcString}@Z");
            PopScope = Find("_ZN5torch3jit5Graph9pop_scopeEv", "?pop_scope@Graph@jit@torch@@QEAAXXZ");
            Print = Find("_ZNK5torch3jit5Graph8toStringB5cxx11Eb", $"?toString@Graph@jit@torch@@QEBA?AV{MsvcString}_N@Z");
            FindNodes = Find(
                "_ZN5torch3jit12findAllNodesERNS0_5GraphEN3c106SymbolEb",
                $"?findAllNodes@jit@torch@@YA?AV{MsvcNodes}AEAUGraph@12@USymbol@c10@@_N@Z");
            ToIValue = Find(
                "_ZN5torch3jit8toIValueEPKNS0_5ValueE", "?toIValue@jit@torch@@YA?AV?$optional@UIValue@c10@@@std@@PEBUValue@12@@Z");
            nint parse = Find($"_ZN3c106Symbol14fromQualStringERK{GccString}", $"?fromQualString@Symbol@c10@@SA?AU12@AEBV{MsvcString}@Z");
            ReadOnlySpan<byte> kind = "prim::Constant"u8;
            fixed (byte* characters = kind)
            {
                nint* text = stackalloc nint[StringWords];
                Abi.Borrow(text, characters, kind.Length);
                ConstantKind = (void*)Abi.CallForWrappedInteger(parse, text);
            }
        }

        private static PlatformNotSupportedException Unavailable(string reason) => new(
            $"exporting a network needs LibTorch's tracer on x64 Linux or Windows, but {reason}: copy the model to such a machine and "
            + "export it there");

        private static nint Find(string itanium, string msvc)
        {
            var symbol = new NativeSymbol(itanium, msvc);
            return NativeLibTorch.FindExport(symbol) is not 0 and var address
                ? address
                : throw Unavailable($"this LibTorch lacks {NativePlatform.Current.NameOf(symbol)}");
        }
    }
}
