using Skein.Data;
using Skein.Data.Prediction;
using Skein.Data.Schemas;
using Skein.Federated.Devices.Statistics;

namespace Skein.Jobs.Federated.Tasks;

/// <summary>Decides a federation's <see cref="Target.IsNeverNegative"/> from values that may be shared, never from a single row.</summary>
internal static class FederatedFloor
{
    /// <summary>Returns the agreed description with the floor, or without one that it has inherited from the data of another run.</summary>
    /// <param name="agreed">The description.</param>
    /// <param name="schema">The schema.</param>
    /// <param name="statistics">The pooled statistics; null unless the schema's range of the target allows a floor.</param>
    /// <param name="minimumGroups">The fewest groups behind a shared value.</param>
    public static ModelDescription Apply(ModelDescription agreed, DataSchema schema, PooledStatistics? statistics, int minimumGroups)
    {
        if (!schema.HasTarget || schema.Target.Type != ColumnType.Number) return agreed;
        Target target = agreed.ReadTarget();
        if (target.IsNeverNegative == false) return agreed;

        // The range may come from a sample of one site, so the other sites can contradict it.
        bool floors = statistics is not null && !HasNegativeValues(statistics.Numbers[schema.Target.Name]);
        if (floors) return agreed.WithTarget(target with { IsNeverNegative = true });
        return target.IsNeverNegative is null ? agreed : agreed.WithTarget(target with { IsNeverNegative = null });

        bool HasNegativeValues(NumberStatistics values) =>
            PooledHistogram.Of(values, schema.MinimumCount, minimumGroups)?.SketchShared().Minimum < 0;
    }
}
