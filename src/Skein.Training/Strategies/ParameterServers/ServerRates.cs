using Skein.ParameterServer.Optimizers;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.ParameterServers;

/// <summary>
/// Sends the learning rates and weight decays of a worker's parameter groups to the servers, which run the optimizer. Each push carries the
/// largest learning rate. The groups' rates relative to it are sent only when they change. Not thread-safe.
/// </summary>
/// <param name="served">The worker's copy of the servers' parameters.</param>
/// <param name="member">The worker's collectives.</param>
/// <param name="serverOptimizer">The servers' optimizer.</param>
/// <param name="optimizedOf">Returns the master weights of a half-precision parameter, and any other parameter unchanged.</param>
internal sealed class ServerRates(
    ServedParameters served, JobMember member, ServerOptimizerOptions serverOptimizer, Func<Parameter, Parameter> optimizedOf)
{
    private optim.Optimizer? checkedOptimizer;
    private double[] relativeRates = [1];

    /// <summary>Makes the next step check its optimizer again.</summary>
    public void Invalidate() => checkedOptimizer = null;

    /// <summary>Checks that a new optimizer matches the servers' optimizer, and sends the groups' settings if they have changed.</summary>
    /// <returns>The learning rate for the push.</returns>
    public double SynchronizeOptimizer(optim.Optimizer optimizer)
    {
        try
        {
            bool isNew = !ReferenceEquals(optimizer, checkedOptimizer);
            if (isNew) JobOptimizer.Check(optimizer, serverOptimizer, served.Held!.Trained, optimizedOf);
            checkedOptimizer = optimizer;
            double rate = optimizer.ParamGroups.Max(static group => group.LearningRate);
            double[] rates = [.. optimizer.ParamGroups.Select(group => rate > 0 ? group.LearningRate / rate : 1)];
            if (!rates.SequenceEqual(relativeRates) || (isNew && rates.Length > 1)) SetRules(optimizer, rates, isNew);
            return rate;
        }
        catch (InvalidOperationException error)
        {
            member.Fail(error.Message);
            throw;
        }
    }

    /// <summary>Has worker 0 send the "rules" to the servers: the relative learning rates and weight decays of the parameters.</summary>
    private void SetRules(optim.Optimizer optimizer, double[] rates, bool isNew)
    {
        relativeRates = rates;
        if (member.Id == 0)
        {
            served.Client!.SetRules(JobOptimizer.CreateRules(optimizer, serverOptimizer, served.Held!.All, rates, optimizedOf));
        }

        // Otherwise an asynchronous worker could push before the servers have the settings.
        if (isNew) member.AwaitRules();
    }
}
