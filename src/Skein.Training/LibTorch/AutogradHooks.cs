using System.Runtime.CompilerServices;
using Skein.Training.LibTorch.Platforms;
using Skein.Training.LibTorch.Probes;
using static TorchSharp.torch;

namespace Skein.Training.LibTorch;

/// <summary>
/// The two hooks on which PyTorch's DDP is built, and which TorchSharp lacks: <c>Tensor.register_post_accumulate_grad_hook</c>, and the
/// autograd engine's <c>queue_callback</c>. They see every backward pass that reaches a parameter, however the program has used it.
/// </summary>
/// <remarks>The actions run inside the backward pass, where an exception would end the process, so they must not throw.</remarks>
internal sealed unsafe class AutogradHooks : IDisposable
{
    private static readonly Lazy<Exports> Functions = new(static () => new Exports());

    // A tensor has room for one hook, so a later instance replaces an earlier one's, which must then not remove it.
    private static readonly ConditionalWeakTable<Tensor, CppCallback> Installed = [];

    private readonly List<(Tensor Parameter, CppCallback Hook)> hooks = [];
    private readonly CppCallback passEnd;

    /// <param name="onPassEnd">Called for <see cref="QueuePassEnd"/>, after the last gradient and before <c>backward</c> returns.</param>
    public AutogradHooks(Action onPassEnd) => passEnd = CppCallback.CreateFunctionTarget(onPassEnd);

    public static PatchProbe Probe { get; } = new("autograd-hooks", Test);

    /// <summary>Returns whether a parameter has a hook, which <see cref="Add"/> would replace.</summary>
    public static bool IsHooked(Tensor parameter) => Installed.TryGetValue(parameter, out _);

    /// <summary>Calls an action whenever a backward pass has added to a parameter's <c>grad</c>. The parameter may be frozen now.</summary>
    /// <exception cref="NotSupportedException">The <see cref="Probe"/> has failed.</exception>
    public void Add(Tensor parameter, Action onGradient)
    {
        Probe.Require("DistributedLoop");
        Install(parameter, onGradient);
    }

    /// <summary>Makes the running backward pass report its end. Call it only from a parameter's action.</summary>
    public void QueuePassEnd()
    {
        nint* function = stackalloc nint[CppCallback.FunctionWords];
        passEnd.WriteFunction(function);
        CppAbi.Call(Functions.Value.QueueCallback, CppAbi.Call(Functions.Value.GetEngine), function);
    }

    public void Dispose()
    {
        foreach ((Tensor parameter, CppCallback hook) in hooks)
        {
            bool isInstalled = Installed.TryGetValue(parameter, out CppCallback? current) && current == hook;
            if (isInstalled && !parameter.IsInvalid) SetHook(parameter, 0);
            if (isInstalled) Installed.Remove(parameter);
            hook.Dispose();
        }

        hooks.Clear();
        passEnd.Dispose();
    }

    // A forged object whose virtual table has another order is never called, or is called in place of its destructor.
    private static void Test()
    {
        bool hasFunctions = Functions.Value is { SetHook: not 0, GetEngine: not 0, QueueCallback: not 0 };
        PatchProbe.Expect(hasFunctions, "it exports no hooks for backward passes");
        const float end = -1;
        Tensor parameter = ones(1, float32, CPU, requires_grad: true);
        List<float?> calls = [];
        using (var probe = new AutogradHooks(() => calls.Add(end)))
        {
            probe.Install(parameter, () =>
            {
                calls.Add(parameter.grad?.item<float>());
                probe.QueuePassEnd();
            });
            (parameter + parameter).sum().backward();
            parameter.sum().backward();
        }

        parameter.sum().backward();
        PatchProbe.Expect(calls is [2, end, 3, end], "its hooks do not run once after each gradient and each backward pass");
    }

    private void Install(Tensor parameter, Action onGradient)
    {
        var hook = CppCallback.CreateFunctor(onGradient);
        hooks.Add((parameter, hook));
        SetHook(parameter, hook.Address);
        Installed.AddOrUpdate(parameter, hook);
    }

    // Every ABI passes a std::unique_ptr by the address of a temporary.
    private static void SetHook(Tensor parameter, nint hook)
    {
        CppAbi.Call(Functions.Value.SetHook, (void*)parameter.Handle, &hook);
        GC.KeepAlive(parameter);
    }

    private sealed class Exports
    {
        private const string SetHookPrefix = "_ZN5torch8autograd4impl23set_post_acc_grad_hooksERKN2at10TensorBaseE";

        public nint SetHook { get; } = NativeLibTorch.FindExport(new(
            $"{SetHookPrefix}St10unique_ptrINS0_22PostAccumulateGradHookESt14default_deleteIS7_EE",
            "?set_post_acc_grad_hooks@impl@autograd@torch@@YAXAEBVTensorBase@at@@V?$unique_ptr@UPostAccumulateGradHook@autograd@torch@@"
            + "U?$default_delete@UPostAccumulateGradHook@autograd@torch@@@std@@@std@@@Z")
        {
            Libcpp = $"{SetHookPrefix}NSt3__110unique_ptrINS0_22PostAccumulateGradHookENS6_14default_deleteIS8_EEEE",
        });

        public nint GetEngine { get; } = NativeLibTorch.FindExport(new(
            "_ZN5torch8autograd6Engine18get_default_engineEv", "?get_default_engine@Engine@autograd@torch@@SAAEAU123@XZ"));

        public nint QueueCallback { get; } = NativeLibTorch.FindExport(new(
            "_ZN5torch8autograd6Engine14queue_callbackESt8functionIFvvEE",
            "?queue_callback@Engine@autograd@torch@@QEAAXV?$function@$$A6AXXZ@std@@@Z")
        {
            Libcpp = "_ZN5torch8autograd6Engine14queue_callbackENSt3__18functionIFvvEEE",
        });
    }
}
