using System.Text.Json.Serialization;

namespace Skein.Federated.Privacy.SecureAggregation;

/// <summary>The threat models of secure aggregation: what the server is assumed to do when it tries to learn individual updates.</summary>
[JsonConverter(typeof(JsonStringEnumConverter<ThreatModel>))]
public enum ThreatModel
{
    /// <summary>
    /// The server may withhold messages and lie about dropouts, and fewer than a third of the round's clients may collude with it (Bonawitz
    /// et al. 2017). Every client masks with every other, so a client's work grows linearly with the size of the round.
    /// </summary>
    [JsonStringEnumMemberName("active")]
    Active,

    /// <summary>
    /// The server follows the protocol, and up to a fifth of the clients may collude with it (the semi-honest protocol of Bell et al.
    /// 2020). A client masks with 130 to 240 neighbours however large the round is. A server that deviates can recover single updates.
    /// </summary>
    [JsonStringEnumMemberName("honest-but-curious")]
    HonestButCurious,
}
