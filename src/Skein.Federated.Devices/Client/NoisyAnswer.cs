using Skein.Federated.Devices.Statistics;
using Skein.Federated.Privacy;

namespace Skein.Federated.Devices.Client;

/// <summary>A device's protection of its answer to a query that may have noise.</summary>
internal static class NoisyAnswer
{
    /// <summary>Presents a query as a round, to the policy and the secure sum, with the noise that will really be added.</summary>
    /// <exception cref="FederatedException">The request is inconsistent.</exception>
    public static TrainingTask AsRound(int number, ReadOnlySpan<byte> query, int length, StatisticsNoise? noise, SecureSum? sum)
    {
        if (number >= 0 || (noise is { IsSecure: true } && sum is null))
        {
            throw new FederatedException("the coordinator's request for sums over rows is inconsistent: use the same version of Skein");
        }

        Protection protection = DescribeProtection(noise, sum);
        return new TrainingTask { Round = number, Model = CoordinatorConnection.HashOf(query), Length = length, Protection = protection };
    }

    /// <summary>Returns the protection of a round that costs a device as much as its answer.</summary>
    public static Protection DescribeProtection(StatisticsNoise? noise, SecureSum? sum)
    {
        var protection = new Protection { Sum = sum };
        if (noise is { Scope: PrivacyScope.Samples })
        {
            protection.Steps = new NoisySteps { Count = 1, SamplingRate = 1, Clip = 1, Multiplier = noise.Deviation };
        }
        else if (noise is { IsCentral: false })
        {
            protection.Noise = new Noise { Clip = 1, Multiplier = noise.Deviation, IsLocal = noise.Scope == PrivacyScope.Updates };
        }

        return protection;
    }

    /// <summary>Returns whether <see cref="Protect"/> will repeat an earlier answer.</summary>
    public static bool IsStored(TrainingTask round, StatisticsNoise? noise, DeviceState state) =>
        IsKept(noise) && state.FindAnswer(round.Model) is not null;

    /// <summary>Returns the exact answer plus its noise for a sum of so many members, followed by a 1 that counts the device.</summary>
    public static long[] Protect(long[] exact, TrainingTask round, StatisticsNoise? noise, int members, DeviceState state)
    {
        bool isKept = IsKept(noise);
        if (isKept && state.FindAnswer(round.Model) is { } kept) return kept;
        long[] answer = [.. exact, 1];
        noise?.AddOnDevice(answer.AsSpan(..^1), members);
        if (isKept) state.KeepAnswer(round.Model, answer);
        return answer;
    }

    // A repeated query gets the same noise, or the coordinator could average it away. Shares of a secure sum's noise depend on the sum's
    // members, but a sum is repeated only if it was never revealed.
    private static bool IsKept(StatisticsNoise? noise) => noise is { Scope: not PrivacyScope.Clients };
}
