namespace Skein.Edge;

/// <summary>The result of <see cref="EdgeClient.RunRoundAsync"/>.</summary>
/// <param name="HasContributed">Whether a round has accepted the device's update.</param>
/// <param name="IsFinished">Whether the coordinator's training has ended. A later one may follow.</param>
/// <param name="NextRound">The time until the next round can start; null if it is unknown, or rounds are not paced.</param>
public sealed record EdgeRound(bool HasContributed, bool IsFinished, TimeSpan? NextRound);
