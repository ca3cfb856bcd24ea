using Skein.ParameterServer;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>Makes the servers follow the learning rates and weight decays of a worker's optimizer. Not thread-safe.</summary>
/// <param name="served">The worker's model.</param>
/// <param name="member">The worker.</param>
/// <param name="serverOptimizer">The servers' optimizer.</param>
/// <param name="optimizedOf">Returns the master copy of a parameter in half precision, and any other as it is.</param>
internal sealed class ServerRates(
    ServedParameters served, JobMember member, ServerOptimizerOptions serverOptimizer, Func<Parameter, Parameter> optimizedOf)
{
    private optim.Optimizer? checkedOptimizer;
    private double[] relativeRates = [1];

    /// <summary>Makes the next step check its optimizer again.</summary>
    public void Invalidate() => checkedOptimizer = null;

    /// <summary>Refuses an optimizer of the trainer that is not the job's, and lets servers know in what its groups differ.</summary>
    /// <returns>The learning rate to push with.</returns>
    public double SynchronizeOptimizer(optim.Optimizer optimizer)
    {
        try
        {
            bool isNew = !ReferenceEquals(optimizer, checkedOptimizer);
            if (isNew) JobOptimizer.Check(optimizer, serverOptimizer, served.Held!.Trained, optimizedOf);
            checkedOptimizer = optimizer;
            double rate = optimizer.ParamGroups.Max(static group => group.LearningRate);
            double[] currentRates = [.. optimizer.ParamGroups.Select(group => rate > 0 ? group.LearningRate / rate : 1)];
            if (!currentRates.SequenceEqual(relativeRates) || (isNew && currentRates.Length > 1)) SetRules(optimizer, currentRates, isNew);
            return rate;
        }
        catch (InvalidOperationException error)
        {
            member.Fail(error.Message);
            throw;
        }
    }

    private void SetRules(optim.Optimizer optimizer, double[] currentRates, bool isNew)
    {
        relativeRates = currentRates;
        if (member.Id == 0) served.Client!.SetRules(JobOptimizer.CreateRules(optimizer, serverOptimizer, served.Held!.All, currentRates, optimizedOf));
        // Whoever does not wait for the first worker's pushes could else have an update before.
        if (isNew) member.AwaitRules();
    }
}
