using Skein.Training.Kernels.Products;
using Skein.Training.Kernels.Updates;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;
using TorchState = TorchSharp.Modules.OptimizerState;

namespace Skein.Training.Optimizers;

/// <summary>
/// The GPU's half of <see cref="FusedOptimizer"/>: one of LibTorch's fused operators updates all parameters that share their settings and
/// type, or <see cref="CudaAdam"/> does in a fit with <see cref="RoundedWeights"/>. The state is the same as on the CPU, so checkpoints
/// move between devices.
/// </summary>
internal static class GpuOptimizer
{
    /// <summary>Steps the optimizer, or returns false without a change if its settings or tensors are not supported.</summary>
    /// <param name="optimizer">The optimizer.</param>
    /// <param name="scale">A float32 factor of the gradients on their GPU, or null. If it is NaN or infinite, no tensor changes.</param>
    public static bool TryStep(OptimizerHelper optimizer, Tensor? scale = null)
    {
        using DisposeScope scope = NewDisposeScope();
        List<TorchState> states = optimizer.state_dict().State;
        (List<Update> updates, HashSet<nint> addresses, int index) = ([], [], 0);
        foreach (ParamGroup group in optimizer.ParamGroups.Cast<ParamGroup>())
        {
            if (FusedOptimizer.SettingsOf(group.Options) is not { } settings) return false;
            foreach (Parameter parameter in group.Parameters)
            {
                TorchState state = states[index++];
                if (parameter.grad is not { } gradient) continue;
                if (!Supports(parameter, gradient, state)) return false;
                if (scale is not null && scale.device_index != parameter.device_index) return false;
                // A kernel would update a parameter that is listed twice from two blocks at once.
                if (parameter.numel() > 0 && !addresses.Add(BorrowedTensor.Address(parameter))) return false;
                updates.Add(new(settings, parameter, gradient, state));
            }
        }

        if (RoundedWeights.ToUpdate is { } rounded && updates.TrueForAll(SuitsKernel)) RunKernel(updates, scale, rounded);
        else RunOperators(updates, scale);
        return true;
    }

    private static bool SuitsKernel(Update update) =>
        update.Settings.Rule is FusedRule.Adam or FusedRule.AdamW && update.Values.dtype == float32 && update.Values.is_contiguous();

    private static void RunKernel(List<Update> updates, Tensor? scale, RoundedWeights rounded)
    {
        List<(AdamSettings Step, AdamTensors Tensors)> steps = [];
        foreach ((FusedSettings settings, Parameter values, Tensor gradient, TorchState state) in updates)
        {
            (Tensor? means, Tensor? squares, long number) = FusedOptimizer.Advance(values, state, settings);
            if (values.numel() == 0) continue;
            (FusedRule rule, double rate, double decay, double beta1, double beta2, double epsilon) = settings;
            var step = new AdamSettings(number, rate, decay, rule == FusedRule.AdamW, beta1, beta2, epsilon);
            steps.Add((step, new AdamTensors(values, gradient, means!, squares!, rounded.BeginUpdate(values))));
        }

        foreach (var alike in steps.GroupBy(static one => one.Step, static one => one.Tensors))
        {
            CudaAdam.Apply(alike.Key, [.. alike], scale);
        }

        rounded.EndUpdate();
    }

    private static void RunOperators(List<Update> updates, Tensor? scale)
    {
        // LibTorch's operators divide by the first of these, and skip the update if the second is 1.
        Tensor[] scaling = scale is null ? [] : [scale.reciprocal(), scale.mul(0).isnan().to(float32)];
        foreach (var alike in updates.GroupBy(static update => (update.Settings, Foreach.KindOf(update.Values))))
        {
            Run(alike.Key.Settings, alike, scaling);
        }
    }

    private static bool Supports(Parameter parameter, Tensor gradient, TorchState state)
    {
        return parameter.device_type == DeviceType.CUDA && parameter.is_floating_point() && Matches(gradient) && state switch
        {
            SGD.State sgd => sgd.momentum_buffer is null || Matches(sgd.momentum_buffer),
            Adam.State adam => Matches(adam.exp_avg) && Matches(adam.exp_avg_sq),
            AdamW.State adam => Matches(adam.exp_avg) && Matches(adam.exp_avg_sq),
            _ => false,
        };

        // Equal strides also admit weights with the channels last.
        bool Matches(Tensor? other) => other is { IsInvalid: false, is_sparse: false } && Foreach.KindOf(other) == Foreach.KindOf(parameter)
            && other.shape.SequenceEqual(parameter.shape)
            && ((other.is_contiguous() && parameter.is_contiguous()) || other.stride().SequenceEqual(parameter.stride()));
    }

    private static void Run(FusedSettings settings, IEnumerable<Update> updates, Tensor[] scaling)
    {
        List<Tensor> values = [], gradients = [], firsts = [], seconds = [];
        List<float> steps = [];
        foreach (Update update in updates)
        {
            (Tensor? first, Tensor? second, long step) = FusedOptimizer.Advance(update.Values, update.State, settings);
            if (update.Values.numel() == 0) continue;
            values.Add(update.Values);
            gradients.Add(update.Gradient);
            steps.Add(step);
            if (first is not null) firsts.Add(first);
            if (second is not null) seconds.Add(second);
        }

        if (values.Count == 0) return;
        (FusedRule rule, double rate, double decay, double beta1, double beta2, double epsilon) = settings;
        if (rule is FusedRule.Sgd or FusedRule.NesterovSgd)
        {
            ScriptedOperators.Call(
                "sgd", values.ToArray(), gradients.ToArray(), firsts.ToArray(), scaling, rate, decay, beta1, rule == FusedRule.NesterovSgd);
            return;
        }

        ScriptedOperators.Call(
            "adam", values.ToArray(), gradients.ToArray(), firsts.ToArray(), seconds.ToArray(),
            PinnedMemory.Upload(tensor(steps.ToArray(), float32, CPU), values[0].device), scaling, rate, decay, beta1, beta2, epsilon,
            rule == FusedRule.AdamW);
    }

    private readonly record struct Update(FusedSettings Settings, Parameter Values, Tensor Gradient, TorchState State);
}
