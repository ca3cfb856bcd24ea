using Skein.Collectives;

namespace Skein.Training.Elastic;

/// <summary>All ranks have ended after the same step, so that others can come in.</summary>
internal sealed class RanksHaveComeException() : SkeinException("the group is being re-formed to admit new ranks");
