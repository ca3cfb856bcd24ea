using Skein.Training.Adapters;
using Skein.Training.Optimizers;
using Skein.Training.Strategies;
using Skein.Training.Strategies.LoopChecks;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>The checks of the model and the optimizer, which run when a model is attached and before each step.</content>
public abstract partial class Strategy
{
    private FiniteModelCheck? finiteCheck;
    private ModelChangeCheck? changeCheck;
    private AdapterProbe? adapterProbe;

    // The batch norm layers that are synchronized through hooks, because they could not be replaced.
    private (string Name, BatchNormHooks Hooks)[] synchronizedNorms = [];

    /// <summary>Finds a custom loop's mistakes that would go unnoticed, such as calling <c>optimizer.step()</c> itself.</summary>
    internal CustomLoopCheck LoopCheck => field ??= new(this);

    /// <summary>Watches a custom loop's calls of <c>Step</c> for mistakes that give a wrong model, such as unequal replicas.</summary>
    internal CustomStepCheck StepCheck => field ??= new(this);

    /// <summary>
    /// Whether sparse gradients stay sparse until the update, so that no embedding table needs a second copy of its size.
    /// </summary>
    internal bool KeepsSparseGradients { get; private set; }

    /// <summary>The number of data-parallel ranks that run their passes at the same time, and so can call collectives in them.</summary>
    internal int JointRanks => Traits.RunsPassesTogether ? WorldSize : 1;

    /// <summary>Whether a trainer is attaching the model. Unlike a custom loop, it can repeat a step's passes.</summary>
    private protected bool IsAttachingForTrainer { get; private set; }

    /// <summary>Attaches a trainer's model.</summary>
    internal void AttachForTrainer(nn.Module trained)
    {
        IsAttachingForTrainer = true;
        try
        {
            Attach(trained);
        }
        finally
        {
            IsAttachingForTrainer = false;
        }
    }

    /// <inheritdoc cref="FiniteModelCheck.Run"/>
    internal void CheckFinite(string remedy) => finiteCheck?.Run(remedy);

    /// <inheritdoc cref="FiniteModelCheck.CheckParameters"/>
    internal void CheckFiniteParameters(string symptom, string remedy) => finiteCheck?.CheckParameters(symptom, remedy);

    /// <inheritdoc cref="FiniteModelCheck.ListFiniteTensors"/>
    internal HashSet<string>? ListFiniteTensors() => finiteCheck?.ListFiniteTensors();

    private void CheckAdapters(nn.Module model)
    {
        if (Traits.RefusesLora) Lora.Refuse(model, GetType().Name);
        NestedStrategy?.CheckAdapters(model);
    }

    private void CheckDevices(nn.Module model)
    {
        // Buffers for collectives and checkpoints are created without a device, and must be in host memory.
        if (!Traits.AcceptsAnyDefaultDevice && get_default_device() is { type: not DeviceType.CPU } device)
        {
            throw new NotSupportedException(
                $"{GetType().Name} needs the CPU as the default device, but it is {device}: call model.to(device) instead of "
                + "torch.set_default_device");
        }

        if (Traits.NeedsOneDevice) ModelParameters.CheckOneDevice(model, GetType().Name);
        // TorchSharp's Linear moves only its own parameters.
        foreach ((string name, LoraAdapter adapter) in Lora.Adapters(model))
        {
            if (adapter.A.device.ToString() == adapter.Weight.device.ToString()) continue;
            throw new NotSupportedException(
                $"the layer '{name}' is on {adapter.Weight.device}, but its LoRA adapter is on {adapter.A.device}: call model.to(device) "
                + "before Lora.Apply");
        }

        ModelParameters.CheckSupportedDevices(model);
    }

    /// <summary>Checks and records everything that needs the full model, before the strategy shards it.</summary>
    private void InspectFullModel(nn.Module attached, Parameter[] trained)
    {
        synchronizedNorms = BatchNormHooks.InstallAll(attached);
        KeepsSparseGradients = Traits.AcceptsSparseGradients
            && trained.All(static parameter => parameter.device_type == DeviceType.CPU && !MasterWeights.IsNeededFor(parameter));
        // These checks run only when the model is first attached.
        if (finiteCheck is null)
        {
            ParameterData.CheckPresent(attached);
            if (Traits.ExchangesOnlyGradients && WorldSize > 1) RenormalizedTables.Refuse(attached);
            finiteCheck = new FiniteModelCheck(this, attached);
            if (UninitializedNorms.Describe(attached) is { } warning) LoopCheck.Warn(warning);
        }

        // Caches the names of Muon's matrices while the model still has all its layers.
        if (ShardsParameters) FindHiddenMatrices(attached);
    }

    /// <summary>Records the state of a newly attached model, against which later steps and checkpoints are checked.</summary>
    private void StartModelChecks(nn.Module attached)
    {
        changeCheck = new ModelChangeCheck(attached, isServed: this is IServedModel);
        FrozenBase = FrozenBase.Of(attached, () => Layout.Holders(attached), Others.Groups, FrozenBase);
        adapterProbe = FrozenBase is null ? null : new AdapterProbe(attached);
        StepCheck.OnAttach();
    }

    /// <summary>Refuses a custom loop's optimizer that has none of the parameters or shards of this rank.</summary>
    private void CheckOptimizerHasParameters(IReadOnlySet<Parameter> updated)
    {
        if (updated.Count == 0 && Layout.OptimizesPieces)
        {
            // Its zero_grad would reach nothing, so this rank could not know when to discard its local gradients.
            throw new InvalidOperationException(
                "the optimizer is empty, because this rank's shards hold no part of its parameters: make their module a unit with "
                + "ShardedOptions.Units, or give it a strategy of its own");
        }

        IEnumerable<Parameter> expected = optimizedParameters ?? (ShardsParameters ? Enumerable.Empty<Parameter>() : Trained);
        if (Trained.Count > 0 && !expected.Any(updated.Contains))
        {
            throw new InvalidOperationException(
                "the optimizer has none of the parameters that this rank updates: create it from "
                + $"strategy.{nameof(OptimizedParameters)}(model)");
        }
    }

    /// <summary>Checks before a step that the program has not changed the model in a way that the strategy would miss.</summary>
    private void CheckModel(TrainingStep step)
    {
        foreach ((string name, BatchNormHooks hooks) in synchronizedNorms) hooks.CheckCalled(name);
        bool allowsUnfreezing = step.Batch is null && Traits.AcceptsUnfreezing;
        if (!allowsUnfreezing) changeCheck?.CheckFrozen();
        changeCheck?.CheckWrites();
    }
}
