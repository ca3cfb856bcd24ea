using System.Globalization;
using Skein.ParameterServer;
using Skein.ParameterServer.Client;
using Skein.ParameterServer.Optimizers;
using TorchSharp.Modules;
using static TorchSharp.torch;
using Adagrad = TorchSharp.Modules.Adagrad;

namespace Skein.Training.Strategies.ParameterServers;

/// <summary>
/// Creates a local TorchSharp optimizer that matches the optimizer running on the parameter servers. A <see cref="Trainer"/> must use a
/// matching optimizer, so that the program behaves the same in a single process. The servers take the learning rate and per-group settings
/// from the trainer's optimizer.
/// </summary>
internal static class JobOptimizer
{
    /// <summary>Creates a TorchSharp optimizer with the same kind and settings as the server optimizer.</summary>
    /// <param name="job">The servers' optimizer (<see cref="JobSettings.Optimizer"/>).</param>
    /// <param name="parameters">The model's parameters that require a gradient.</param>
    /// <param name="learningRate">The learning rate, at least 0.</param>
    public static optim.Optimizer Create(ServerOptimizerOptions job, IEnumerable<Parameter> parameters, double learningRate)
    {
        return job.Kind switch
        {
            ServerOptimizerKind.Sgd => optim.SGD(parameters, learningRate, weight_decay: job.WeightDecay),
            ServerOptimizerKind.Momentum => optim.SGD(parameters, learningRate, momentum: job.Momentum, weight_decay: job.WeightDecay),
            ServerOptimizerKind.Adam => optim.Adam(
                parameters, learningRate, job.Beta1, job.Beta2, job.Epsilon, weight_decay: job.WeightDecay, amsgrad: job.AmsGrad),
            ServerOptimizerKind.AdamW => optim.AdamW(
                parameters, learningRate, job.Beta1, job.Beta2, job.Epsilon, weight_decay: job.WeightDecay),
            ServerOptimizerKind.Adagrad => optim.Adagrad(parameters, learningRate, weight_decay: job.WeightDecay, eps: job.Epsilon),
            _ => throw new ArgumentOutOfRangeException(nameof(job), job.Kind, "unknown server optimizer"),
        };
    }

    /// <summary>Checks that the trainer's optimizer would make the same updates in a single process as the servers do.</summary>
    /// <param name="optimizer">The trainer's optimizer.</param>
    /// <param name="job">The servers' optimizer.</param>
    /// <param name="parameters">The parameters that the servers update.</param>
    /// <param name="optimizedOf">Returns a parameter's master weights, or else the parameter. The optimizer may hold either.</param>
    /// <exception cref="InvalidOperationException">
    /// The optimizer has other settings or lacks a parameter. The message has the remedy.
    /// </exception>
    internal static void Check(
        optim.Optimizer optimizer, ServerOptimizerOptions job, IReadOnlyList<NamedParameter> parameters,
        Func<Parameter, Parameter> optimizedOf)
    {
        ParamGroup[] groups = [.. optimizer.ParamGroups.OfType<ParamGroup>()];
        HashSet<Tensor> optimized = new(groups.SelectMany(static group => group.Parameters).Select(optimizedOf), ModelParameters.Identity);
        if (parameters.FirstOrDefault(entry => !optimized.Contains(entry.Parameter)) is { Name: { } missing })
        {
            throw new InvalidOperationException(
                $"the Trainer's optimizer does not include the parameter '{missing}', but the servers would update it because it requires "
                + "a gradient: freeze it (requires_grad = false), or add it to the optimizer");
        }

        foreach (ParamGroup group in groups)
        {
            (string name, ServerOptimizerOptions? options, string? obstacle) = Describe(group);
            if (obstacle is not null)
            {
                throw new InvalidOperationException(
                    $"the Trainer's optimizer is {name} {obstacle}, which parameter servers do not support, and the servers of this job "
                    + $"run {job}: use {job} in the Trainer too, or choose a supported optimizer for both the Trainer and "
                    + "--server-optimizer (sgd, momentum, adam, adamw, amsgrad or adagrad)");
            }

            // Without weight decay, Adam and AdamW are the same.
            bool isPlainAdam = options is { Kind: ServerOptimizerKind.Adam, AmsGrad: false, WeightDecay: 0 };
            if (isPlainAdam && job.Kind == ServerOptimizerKind.AdamW) options = options! with { Kind = job.Kind };
            // A single group must have the job's weight decay. Several groups send their own, so theirs is not compared.
            if (groups.Length > 1) options = options! with { WeightDecay = job.WeightDecay };
            if (options!.ToString() != job.ToString())
            {
                throw new InvalidOperationException(
                    $"the Trainer's optimizer is {name}, but the servers of this job run {job}: start the job with --server-optimizer "
                    + $"{name}, or use {job} in the Trainer (see JobOptimizer.Create)");
            }
        }
    }

    /// <summary>
    /// Returns each parameter's learning-rate factor and weight decay for the servers, from the optimizer's parameter groups.
    /// </summary>
    /// <param name="optimizer">An optimizer that has passed <see cref="Check"/>.</param>
    /// <param name="job">The servers' optimizer.</param>
    /// <param name="parameters">The parameters that the servers hold, including frozen ones.</param>
    /// <param name="rates">Each group's learning rate, relative to the learning rate of a push.</param>
    /// <param name="optimizedOf">Returns a parameter's master weights, or else the parameter.</param>
    internal static ParameterRule[] CreateRules(
        optim.Optimizer optimizer, ServerOptimizerOptions job, IReadOnlyList<NamedParameter> parameters, IReadOnlyList<double> rates,
        Func<Parameter, Parameter> optimizedOf)
    {
        var rules = new Dictionary<Tensor, ParameterRule>(ModelParameters.Identity);
        foreach ((int index, ParamGroup group) in optimizer.ParamGroups.OfType<ParamGroup>().Index())
        {
            var rule = new ParameterRule(rates[index], Describe(group).Options!.WeightDecay);
            foreach (Parameter parameter in group.Parameters) rules[optimizedOf(parameter)] = rule;
        }

        return [.. parameters.Select(entry => rules.GetValueOrDefault(entry.Parameter, new ParameterRule(1, job.WeightDecay)))];
    }

    /// <summary>Translates a parameter group into server options. The obstacle names any setting that the servers do not support.</summary>
    private static (string Name, ServerOptimizerOptions? Options, string? Obstacle) Describe(ParamGroup group)
    {
        (ServerOptimizerOptions? options, string? obstacle) = group switch
        {
            ParamGroup<SGD.Options> { Options: var sgd } => (
                new ServerOptimizerOptions
                {
                    Kind = sgd.momentum is > 0 ? ServerOptimizerKind.Momentum : ServerOptimizerKind.Sgd,
                    Momentum = sgd.momentum ?? 0,
                    WeightDecay = sgd.weight_decay ?? 0,
                },
                FindObstacle(sgd)),
            ParamGroup<Adam.Options> { Options: var adam } => (
                OfAdam(adam.beta1, adam.beta2, adam.eps, adam.amsgrad, adam.weight_decay),
                adam.maximize == true ? "with maximize enabled" : null),
            ParamGroup<AdamW.Options> { Options: var adamW } => (
                OfAdam(adamW.beta1, adamW.beta2, adamW.eps, adamW.amsgrad, adamW.weight_decay) with
                {
                    Kind = adamW.weight_decay is > 0 ? ServerOptimizerKind.AdamW : ServerOptimizerKind.Adam,
                },
                FindObstacle(adamW)),
            ParamGroup<Adagrad.Options> { Options: var adagrad } => (
                new ServerOptimizerOptions
                {
                    Kind = ServerOptimizerKind.Adagrad,
                    Epsilon = adagrad.eps ?? 1e-10,
                    WeightDecay = adagrad.weight_decay ?? 0,
                },
                FindObstacle(adagrad)),
            _ => (default(ServerOptimizerOptions), "(a custom optimizer)"),
        };
        return (options?.ToString() ?? group.GetType().DeclaringType?.Name ?? group.GetType().Name, options, obstacle);
    }

    private static string? FindObstacle(SGD.Options sgd)
    {
        if (sgd.maximize == true) return "with maximize enabled";
        if (sgd.nesterov == true) return "with Nesterov momentum";
        return sgd.dampening > 0 ? $"with dampening {Text(sgd.dampening.Value)}" : null;
    }

    private static string? FindObstacle(AdamW.Options adamW)
    {
        if (adamW.maximize == true) return "with maximize enabled";
        return adamW is { amsgrad: true, weight_decay: > 0 } ? "with AMSGrad" : null;
    }

    private static string? FindObstacle(Adagrad.Options adagrad)
    {
        if (adagrad.lr_decay > 0) return $"with learning-rate decay {Text(adagrad.lr_decay.Value)}";
        return adagrad.initial_accumulator_value is > 0 and double initial ? $"with initial accumulator value {Text(initial)}" : null;
    }

    private static ServerOptimizerOptions OfAdam(
        double? beta1, double? beta2, double? epsilon, bool? amsgrad, double? weightDecay) => new()
        {
            Kind = ServerOptimizerKind.Adam,
            Beta1 = beta1 ?? 0.9,
            Beta2 = beta2 ?? 0.999,
            Epsilon = epsilon ?? 1e-8,
            AmsGrad = amsgrad ?? false,
            WeightDecay = weightDecay ?? 0,
        };

    private static string Text(double value) => value.ToString(CultureInfo.InvariantCulture);
}
