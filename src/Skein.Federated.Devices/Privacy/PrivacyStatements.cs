using System.Text.Json;
using System.Text.Json.Serialization;
using Skein.Federated.Devices.Privacy.Accounting;
using Skein.Federated.Privacy;
using static System.FormattableString;

namespace Skein.Federated.Devices.Privacy;

/// <summary>Writes the <see cref="PrivacyStatement"/> of a training, and carries it from the coordinator to the sites.</summary>
internal static partial class PrivacyStatements
{
    private const string Recipients = "anyone who sees the model or the results";

    /// <summary>Returns the statement of a training; null if it has no round with differential privacy.</summary>
    /// <param name="rounds">All its rounds so far, in order.</param>
    /// <param name="isSecure">Whether it has secure aggregation.</param>
    /// <param name="exclusions">The limits that follow from the job's other settings.</param>
    public static PrivacyStatement? Create(IReadOnlyList<RoundPrivacy> rounds, bool isSecure, IEnumerable<string> exclusions)
    {
        if (rounds is not [.., var last]) return null;
        double? ofServer = ComputeServerEpsilon(rounds, isSecure);
        string[] notCovered = [.. exclusions, .. ListLimits(last, isSecure)];
        string against = last.NoiseIsSeeded ? "nobody, because the noise follows from --seed and can be subtracted"
            : last.Scope == PrivacyScope.Clients ? $"{Recipients}, except the server"
            : $"{Recipients}, including the server";
        string server = last.NoiseIsSeeded || last.Scope != PrivacyScope.Clients ? ""
            : ofServer is null ? " The server sees each site's update without noise, so it must be trusted."
            : Invariant($" Against the server, which knows the sites of each round, epsilon is {ofServer:0.####}.");
        string cost = Invariant($"epsilon {last.Epsilon:0.####} at delta {last.Delta}");
        return new()
        {
            Unit = last.Unit,
            Epsilon = last.Epsilon,
            Delta = last.Delta,
            Against = against,
            EpsilonAgainstServer = ofServer,
            NotCovered = notCovered,
            Text = $"Differential privacy protects {DescribeUnit(last.Unit)} with {cost}, against {against}.{server} "
                + $"Not covered: {string.Join("; ", notCovered)}.",
        };
    }

    /// <inheritdoc cref="PrivacyStatement.EpsilonAgainstServer"/>
    public static double? ComputeServerEpsilon(IReadOnlyList<RoundPrivacy> rounds, bool isSecure)
    {
        RoundPrivacy last = rounds[^1];
        if (last.Scope != PrivacyScope.Clients) return last.Epsilon;
        if (!isSecure) return null;

        // The server draws the sites, so sampling hides none of them from it.
        var accountant = new RenyiAccountant();
        foreach (RoundPrivacy round in rounds) (round with { SamplingRate = 1 }).SpendOn(accountant);
        return Math.Max(last.Epsilon, accountant.CostAt(last.Delta).Epsilon);
    }

    public static string ToJson(PrivacyStatement statement) => JsonSerializer.Serialize(statement, StatementJson.Default.PrivacyStatement);

    /// <exception cref="FederatedException">The text is not a statement.</exception>
    public static PrivacyStatement Parse(string json)
    {
        try
        {
            PrivacyStatement? statement = JsonSerializer.Deserialize(json, StatementJson.Default.PrivacyStatement);
            bool isValid = statement is { Epsilon: >= 0 and < float.MaxValue, Delta: > 0 and < 1 }
                && statement.Unit is PrivacyUnit.Row or PrivacyUnit.Group or PrivacyUnit.Site;
            return isValid ? statement! : throw new JsonException("a field is out of range");
        }
        catch (JsonException error)
        {
            throw new FederatedException(
                $"cannot read the coordinator's privacy statement ({error.Message}): use the same version of Skein", error);
        }
    }

    private static string DescribeUnit(string unit) => unit switch
    {
        PrivacyUnit.Row => "each row",
        PrivacyUnit.Group => "each group of rows (such as a patient's)",
        _ => "each site's data as a whole",
    };

    private static IEnumerable<string> ListLimits(RoundPrivacy last, bool isSecure)
    {
        yield return last.Unit == PrivacyUnit.Row
            ? "a person with several rows, whose epsilon is larger"
            : $"a person in several {last.Unit}s, whose epsilon is larger";
        if (last.Scope == PrivacyScope.Clients && isSecure) yield return "a server that colludes with sites or invents them";
        yield return "other runs on the same data, whose epsilons add to this one";
        yield return "the options, the schema, the server's test data and the list of sites, which count as public";
        yield return "the parties' own logs and state, and a site's own metrics";
    }

    [JsonSourceGenerationOptions(PropertyNamingPolicy = JsonKnownNamingPolicy.SnakeCaseLower, RespectNullableAnnotations = true)]
    [JsonSerializable(typeof(PrivacyStatement))]
    private sealed partial class StatementJson : JsonSerializerContext;
}
