using System.Collections;
using System.Reflection;
using System.Runtime.CompilerServices;
using static TorchSharp.torch;

namespace Skein.Training.Optimizers;

/// <summary>
/// The user's code that some methods of an object can run: helpers, lambdas and iterators, and the delegates and overrides of the objects
/// in the fields that this code uses. It ends at calls into .NET, TorchSharp and Skein.
/// </summary>
internal sealed class ReachableCode
{
    /// <summary>The other elements of a longer collection are taken to be like its first ones.</summary>
    public const int MaxElements = 64;

    private const BindingFlags Members = BindingFlags.Instance | BindingFlags.Public | BindingFlags.NonPublic;

    // A loop reads its dataset's code in every pass.
    private static readonly ConditionalWeakTable<Assembly, string[]> AssemblyNames = [];
    private static readonly ConditionalWeakTable<MethodBase, Instruction[]> KnownBodies = [];

    private readonly Dictionary<MethodBase, Instruction[]> bodies = [];
    private readonly HashSet<object> objects = new(ReferenceEqualityComparer.Instance);
    private readonly Func<MemberInfo, bool> isFollowed;

    private ReachableCode(Func<MemberInfo, bool> isFollowed) => this.isFollowed = isFollowed;

    /// <summary>The instructions of each method.</summary>
    public IReadOnlyDictionary<MethodBase, Instruction[]> Bodies => bodies;

    /// <summary>The objects that the code can reach through fields.</summary>
    public IEnumerable<object> Objects => objects;

    /// <summary>Follows <paramref name="methods"/> of <paramref name="target"/>, or the target itself if it is a delegate.</summary>
    public static ReachableCode Find(object target, params IEnumerable<MethodBase> methods) => Find(target, methods, IsCustom);

    /// <summary>Follows only the types and members that <paramref name="isFollowed"/> selects.</summary>
    public static ReachableCode Find(object target, IEnumerable<MethodBase> methods, Func<MemberInfo, bool> isFollowed)
    {
        var code = new ReachableCode(isFollowed);
        code.AddObject(target);
        foreach (MethodBase method in methods) code.AddMethod(method);
        int known;
        do
        {
            known = code.bodies.Count + code.objects.Count;
            code.FollowObjects();
        }
        while (code.bodies.Count + code.objects.Count > known);
        return code;
    }

    /// <summary>Returns whether a type or member belongs to the user's program.</summary>
    public static bool IsCustom(MemberInfo member) => AssemblyNames.GetValue(member.Module.Assembly, SplitName)
        is not (["System" or "TorchSharp", ..] or ["Microsoft", "Extensions", ..] or ["Skein", "Training" or "Collectives" or "Core"]);

    /// <summary>Enumerates the methods, fields and types that the code names, each once.</summary>
    public IEnumerable<MemberInfo> ListMembers() =>
        bodies.Values.SelectMany(static body => body, static (_, one) => one.Member).OfType<MemberInfo>().Distinct();

    private static string[] SplitName(Assembly assembly) => assembly.GetName().Name?.Split('.') ?? [];

    private void FollowObjects()
    {
        MemberInfo[] used = [.. ListMembers()];
        foreach (object target in objects.Where(one => one is not nn.Module && isFollowed(one.GetType())).ToArray())
        {
            foreach (MemberInfo member in used.Where(member => member.DeclaringType?.IsInstanceOfType(target) == true))
            {
                if (member is FieldInfo { IsStatic: false } field && isFollowed(field)) AddObject(field.GetValue(target));
                if (member is MethodInfo { IsVirtual: true }) AddImplementations(target.GetType(), member.Name);
            }
        }
    }

    private void AddImplementations(Type type, string name)
    {
        // An explicit implementation has its interface's name in front.
        foreach (MethodInfo method in type.GetMethods(Members).Where(method => method.Name.Split('.')[^1] == name)) AddMethod(method);
    }

    private void AddMethod(MethodBase method)
    {
        if (method.DeclaringType is null || bodies.ContainsKey(method) || !isFollowed(method)) return;
        Instruction[] body = KnownBodies.GetValue(method, ReadBody);
        bodies.Add(method, body);
        if (method.GetCustomAttribute<StateMachineAttribute>() is { } iterator) AddImplementations(iterator.StateMachineType, "MoveNext");
        foreach (MethodBase called in body.Select(static one => one.Member).OfType<MethodBase>()) AddMethod(called);
    }

    /// <summary>Returns a method's instructions; none if they cannot be read.</summary>
    public static Instruction[] ReadBody(MethodBase method)
    {
        try
        {
            return [.. CompiledCode.ListInstructions(method)];
        }
        catch (Exception error) when (error is IOException or TypeLoadException or MissingMemberException)
        {
            // It needs an assembly that the program lacks, so it cannot run either.
            return [];
        }
    }

    private void AddObject(object? value)
    {
        if (value is null or ValueType or Pointer || !objects.Add(value)) return;
        if (value is Delegate function)
        {
            AddMethod(function.Method);
            AddObject(function.Target);
        }

        ICollection? elements = value is IDictionary dictionary ? dictionary.Values : value as ICollection;
        foreach (object? element in elements?.Cast<object?>().Take(MaxElements) ?? []) AddObject(element);
    }
}
