using static TorchSharp.torch;

namespace Skein.Training.Adapters;

/// <summary>
/// Finds adapted layers whose weight is used without their adapter, as by <c>layer.forward(x)</c> or <c>linear(x, layer.weight)</c>. Until
/// a layer has been called in a step, its weight requires a gradient outside its calls, so that only such a use leaves one.
/// </summary>
internal sealed class AdapterProbe(nn.Module model)
{
    private readonly List<(string Layer, LoraAdapter Adapter)> unproven =
        [.. Lora.Adapters(model).Where(static entry => !entry.Adapter.Weight.requires_grad)];

    /// <summary>Starts probing, before a step's forward passes.</summary>
    public void Begin()
    {
        foreach ((_, LoraAdapter adapter) in unproven) adapter.IsProbing = true;
    }

    /// <summary>Checks a custom training loop, whose passes cannot be probed.</summary>
    /// <exception cref="InvalidOperationException">No adapter has ever run.</exception>
    public void CheckAnyCalled()
    {
        if (unproven.Count > 0 && !unproven.Exists(static entry => entry.Adapter.WasCalled)) throw Bypassed(unproven[0].Layer);
    }

    /// <summary>Checks the step's backward passes.</summary>
    /// <exception cref="InvalidOperationException">A weight was used without its adapter; names the layer.</exception>
    public void Check()
    {
        foreach ((string layer, LoraAdapter adapter) in unproven)
        {
            using Tensor? gradient = adapter.Weight.grad;
            if (gradient is not null) throw Bypassed(layer);
        }

        End();
        unproven.RemoveAll(static entry => entry.Adapter.WasCalled);
    }

    /// <summary>Stops probing, whether or not the step succeeded.</summary>
    public void End()
    {
        foreach ((_, LoraAdapter adapter) in unproven) (adapter.IsProbing, adapter.Weight.grad) = (false, null);
    }

    private static InvalidOperationException Bypassed(string layer) => new(
        $"the weight of the layer '{layer}' was used without its LoRA adapter: invoke the layer with call() rather than forward() or "
        + $"through its weight, or leave it out of {nameof(LoraOptions)}.{nameof(LoraOptions.Targets)}");
}
