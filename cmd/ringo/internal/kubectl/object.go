package kubectl

// object is a decoded Kubernetes object. The functions that read it treat a missing field, or one of
// another type, as empty.
type object = map[string]any

// valueAt returns the value at path in o, or nil.
func valueAt(o object, path ...string) any {
	var value any = o
	for _, name := range path {
		parent, _ := value.(object)
		value = parent[name]
	}
	return value
}

// stringAt returns the string at path in o, or "".
func stringAt(o object, path ...string) string {
	s, _ := valueAt(o, path...).(string)
	return s
}

// listAt returns the objects in the list at path in o.
func listAt(o object, path ...string) (objects []object) {
	list, _ := valueAt(o, path...).([]any)
	for _, item := range list {
		if element, ok := item.(object); ok {
			objects = append(objects, element)
		}
	}
	return objects
}

// labelsOf returns the labels of node.
func labelsOf(node object) map[string]string {
	labels := map[string]string{}
	all, _ := valueAt(node, "metadata", "labels").(object)
	for key, value := range all {
		labels[key], _ = value.(string)
	}
	return labels
}

// condition returns a status condition of o. The status is "True", "False", or "" if it is not set.
func condition(o object, name string) (status, message string) {
	for _, c := range listAt(o, "status", "conditions") {
		if stringAt(c, "type") == name {
			return stringAt(c, "status"), stringAt(c, "message")
		}
	}
	return "", ""
}
